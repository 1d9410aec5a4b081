"""Moves the nodes of a local cluster to new addresses."""

from __future__ import annotations

from collections.abc import Mapping

from kvstore import LocalCluster
from kvstore.local.plan import free_ports
from kvstore.local.state import read_state, write_state


def new_addresses(count: int) -> list[str]:
    """That nobody uses."""
    return [f"127.0.0.1:{port}" for port in free_ports("127.0.0.1", count)]


def move(cluster: LocalCluster, addresses: Mapping[str, str]) -> None:
    """What an operator does to nodes that are down: the settings of their next start, and of all
    that start later, say that they are elsewhere."""
    state = read_state(cluster.data_dir)
    for name, address in addresses.items():
        state.nodes[name].address = address
    write_state(cluster.data_dir, state)
