"""Chooses the name and port of a node that joins a local cluster."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.local.certs import FOLDER as CERTS
from kvstore.local.gateways import GATEWAY_FOLDERS
from kvstore.local.plan import (
    FREE_PORT_MIN,
    HOST,
    NODES_MAX,
    PORT_MAX,
    free_ports,
    is_port_free,
    stringify_settings,
)
from kvstore.local.state import DATA_FOLDER, LocalClusterState, LocalNode

_NUMBERED: Final = re.compile(r"n([1-9][0-9]*)")


def new_node(
    folder: Path, state: LocalClusterState, node_id: str | None, settings: Mapping[str, object]
) -> LocalNode:
    """Returns a new node named `node_id`, or by default the next in sequence: n4 after n3.

    If the existing ports are consecutive and the next one is free, the node gets that port.
    Otherwise it gets any free port. Raises ConfigurationError.
    """
    if len(state.nodes) >= NODES_MAX:
        raise ConfigurationError(f"a local cluster has at most {NODES_MAX} nodes")
    if node_id in state.nodes:
        raise ConfigurationError(f"node {node_id} already exists: choose another name, or none")
    ports = sorted(_port(node) for node in state.nodes.values())
    port = 1 + ports[-1]
    # Continue a run of consecutive ports. A single randomly chosen port is not such a run.
    is_next = port - ports[0] == len(ports) and (len(ports) > 1 or port < FREE_PORT_MIN)
    if not is_next or port > PORT_MAX or not is_port_free(HOST, port):
        (port,) = free_ports(HOST, 1)
    name, own = node_id or _next_name(state.nodes), stringify_settings(settings)
    # A node's directory is deleted with the node, so it must hold nothing else.
    if name in (CERTS, *GATEWAY_FOLDERS) or (folder / name).exists():
        raise ConfigurationError(f"{folder / name} is in use: choose another name for the node")
    return LocalNode(name, f"{HOST}:{port}", settings=own, has_joined=True)


def was_admitted(folder: Path, node: LocalNode) -> bool:
    """Returns whether the new `node` has a commit log, which it creates once it is a member."""
    from kvstore.node.datadir.directory_layout import LOG_FOLDER  # noqa: PLC0415 - slow to load

    return (folder / node.node_id / DATA_FOLDER / LOG_FOLDER).exists()


def _port(node: LocalNode) -> int:
    return int(node.address.rpartition(":")[2])


def _next_name(names: Iterable[str]) -> str:
    numbers = [int(found[1]) for name in names if (found := _NUMBERED.fullmatch(name))]
    return f"n{max(numbers, default=0) + 1}"
