"""Turns a requested configuration into a new local cluster, or checks it against a stored one."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kvstore.cluster.partition.ranges import default_partitions
from kvstore.errors import ConfigurationError
from kvstore.local.certs import client_command, is_secure, user_given_settings
from kvstore.local.ports import consecutive_ports, free_ports
from kvstore.local.state import LocalClusterConfig, LocalClusterState, LocalNode, Place

HOST: Final = "127.0.0.1"
NODES_MAX: Final = 16


@dataclass(frozen=True, slots=True)
class LaunchPlan:
    """The configuration that the user requested for a local cluster.

    None means the value stored with an existing cluster, or the default for a new one.
    """

    nodes: int | None = None
    partitions: int | None = None
    replicas: int | None = None
    base_port: int | None = None
    """The port of n1; the other nodes follow consecutively. With None, free ports are chosen."""
    settings: Mapping[str, object] = field(default_factory=dict)
    node_settings: Mapping[str, Mapping[str, object]] = field(default_factory=dict)
    """Settings for single nodes, by node name. They override `settings`."""
    places: Mapping[str, Place] = field(default_factory=dict)
    """Where nodes of a new cluster run, if not in this process's network."""
    secure: bool | None = None
    """Whether connections are encrypted."""

    def __post_init__(self) -> None:
        if self.nodes is not None and not 1 <= self.nodes <= NODES_MAX:
            raise ConfigurationError(f"nodes is {self.nodes}; the limit is 1 to {NODES_MAX}")

    def create_state(self) -> LocalClusterState:
        """Chooses the names and ports of a new cluster's nodes, and returns its initial state.

        Raises ConfigurationError if ports are unavailable, or `node_settings` has an unknown node.
        """
        count = self.nodes or 3
        shape = LocalClusterConfig(
            partitions=default_partitions(count) if self.partitions is None else self.partitions,
            replicas=min(3, count) if self.replicas is None else self.replicas,
            settings=stringify_settings(self.settings),
        )
        if self.base_port is None:
            ports = free_ports(HOST, count)
        else:
            ports = consecutive_ports(self.base_port, count)
        names = [f"n{number}" for number in range(1, count + 1)]
        unknown = ", ".join(name for name in self.node_settings if name not in names)
        if unknown:
            raise ConfigurationError(f"node-settings name {unknown}; nodes are {', '.join(names)}")
        nodes = [self._node(name, port) for name, port in zip(names, ports, strict=True)]
        return LocalClusterState(shape, {node.node_id: node for node in nodes})

    def check(self, folder: Path, state: LocalClusterState) -> None:
        """Raises ConfigurationError if the cluster in `folder` does not match this plan."""
        nodes = list(state.nodes.values())
        stored_settings = state.shape.settings
        pairs: list[tuple[str, object, object]] = [
            ("nodes", self.nodes, len(nodes)),
            ("partitions", self.partitions, state.shape.partitions),
            ("replicas", self.replicas, state.shape.replicas),
            ("base-port", self.base_port, int(nodes[0].address.rpartition(":")[2])),
            ("secure", self.secure, is_secure(state)),
        ]
        for name, value in stringify_settings(self.settings).items():
            pairs.append((name, value, stored_settings.get(name, "left at its default")))
        for node_id in self.node_settings:
            stored_node = state.nodes.get(node_id)
            stored_node_settings = None if stored_node is None else user_given_settings(stored_node)
            pairs.append(
                (f"settings of {node_id}", self._settings_of(node_id), stored_node_settings)
            )
        for name, requested, stored in pairs:
            if requested not in (None, stored) and name in ("replicas", "value_bytes_max"):
                flag = name.replace("_", "-")
                command = client_command(f"configure --{flag} {requested}", state)
                raise ConfigurationError(
                    f"the cluster in {folder} was created with {flag} {stored}, not {requested}:"
                    f" leave that out, and use `{command}`"
                )
            if requested is not None and requested != stored:
                raise ConfigurationError(
                    f"the cluster in {folder} has {name} {stored}, not {requested}: leave {name}"
                    " out, or take the cluster down with --delete-data first"
                )

    def _node(self, name: str, port: int) -> LocalNode:
        place = self.places.get(name, Place(HOST, ()))
        settings = self._settings_of(name)
        address = f"{place.host}:{port}"
        return LocalNode(name, address, settings=settings, command=list(place.command))

    def _settings_of(self, node_id: str) -> dict[str, str]:
        return stringify_settings(self.node_settings.get(node_id, {}))


def stringify_settings(settings: Mapping[str, object]) -> dict[str, str]:
    """Returns `settings` as strings for a node's environment variables."""
    return {
        name: str(value).lower() if isinstance(value, bool) else str(value)
        for name, value in settings.items()
    }
