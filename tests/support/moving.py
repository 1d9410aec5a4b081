"""Moves the nodes of a local cluster to new addresses."""

from collections.abc import Mapping

from kvstore import LocalCluster
from kvstore.local.ports import free_ports
from kvstore.local.state import read_state, write_state


def new_addresses(count: int) -> list[str]:
    """Returns `count` unused loopback addresses."""
    return [f"127.0.0.1:{port}" for port in free_ports("127.0.0.1", count)]


def move(cluster: LocalCluster, addresses: Mapping[str, str]) -> None:
    """Assigns new addresses to stopped nodes, as an operator would.

    Every node that starts afterwards has the new addresses in its settings.
    """
    state = read_state(cluster.data_dir)
    for name, address in addresses.items():
        state.nodes[name].address = address
    write_state(cluster.data_dir, state)
