"""Chooses the name and port of a node that joins a local cluster."""

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.local.certs import FOLDER as CERTS
from kvstore.local.gateways import GATEWAY_FOLDERS
from kvstore.local.plan import HOST, NODES_MAX, stringify_settings
from kvstore.local.ports import FREE_PORT_MIN, PORT_MAX, free_ports, is_port_free
from kvstore.local.state import DATA_FOLDER, LocalClusterState, LocalNode
from kvstore.small_files import file_mode

_NUMBERED: Final = re.compile(r"n([1-9][0-9]*)")


def new_node(
    folder: Path, state: LocalClusterState, node_id: str | None, settings: Mapping[str, object]
) -> LocalNode:
    """Returns a new node named `node_id`, or by default the next in sequence: n4 after n3.

    Raises ConfigurationError.
    """
    if len(state.nodes) >= NODES_MAX:
        raise ConfigurationError(f"a local cluster has at most {NODES_MAX} nodes")
    if node_id in state.nodes:
        raise ConfigurationError(f"node {node_id} already exists: choose another name, or none")
    port = _choose_port(state)
    name, own = node_id or _next_name(state.nodes), stringify_settings(settings)
    # A node's directory is deleted with the node, so it must hold nothing else.
    if name in (CERTS, *GATEWAY_FOLDERS) or (folder / name).exists():
        raise ConfigurationError(f"{folder / name} is in use: choose another name for the node")
    return LocalNode(name, f"{HOST}:{port}", settings=own, has_joined=True)


def was_admitted(folder: Path, node: LocalNode) -> bool:
    """Returns whether the new `node` has a commit log, which it creates once it is a member."""
    from kvstore.server.node.datadir.directory_layout import LOG_FOLDER  # noqa: PLC0415 - slow to load

    return bool(file_mode(folder / node.node_id / DATA_FOLDER / LOG_FOLDER))


def _choose_port(state: LocalClusterState) -> int:
    """Returns the lowest free port of a removed node, which clients may still have among their
    endpoints. Otherwise continues a run of consecutive ports, or returns any free port."""
    used = {_port(node.address) for node in state.nodes.values()}
    known = used.union(map(_port, state.removed.values()))
    first, last = min(known), max(known)
    # Nodes that have joined and left leave gaps in a run. Randomly chosen ports are no run.
    is_run = last - first < NODES_MAX and (len(known) > 1 or last < FREE_PORT_MIN)
    for port in range(first, min(last + 1, PORT_MAX) + 1) if is_run else sorted(known):
        if port not in used and is_port_free(HOST, port):
            return port
    return free_ports(HOST, 1)[0]


def _port(address: str) -> int:
    return int(address.rpartition(":")[2])


def _next_name(names: Iterable[str]) -> str:
    numbers = [int(found[1]) for name in names if (found := _NUMBERED.fullmatch(name))]
    return f"n{max(numbers, default=0) + 1}"
