"""A cluster with TLS and users, and the options that name it in commands."""

import json
from pathlib import Path

from kvstore import LocalCluster
from kvstore.security.tls import Tls
from tests.drills.commands import TIMEOUT_S, Shell


class Site:
    """A running cluster in `folder`."""

    def __init__(self, folder: Path, nodes: int, partitions: int) -> None:
        self.cluster = LocalCluster(
            nodes, partitions=partitions, data_dir=folder, secure=True, ready_timeout_s=TIMEOUT_S
        )
        self.partitions = partitions
        self.lost: list[str] = []
        self._certs = folder / "certs"
        self.tls = Tls(self._certs / "ca.pem")

    @property
    def nodes(self) -> list[str]:
        """The nodes that are not lost."""
        return [node for node in self.cluster.node_ids if node not in self.lost]

    @property
    def endpoints(self) -> str:
        return ",".join(self.cluster.addresses[node] for node in self.nodes)

    @property
    def flags(self) -> str:
        return f"--endpoints {self.endpoints} --tls-ca {self.tls.ca}"

    @property
    def as_target(self) -> str:
        return f"--to {self.endpoints} --to-tls-ca {self.tls.ca}"

    @property
    def as_node(self) -> str:
        """The options that log in with a node's certificate."""
        return f"{self.flags} --tls-cert {self._certs}/n1.pem --tls-key {self._certs}/n1.key"

    def kill(self, *nodes: str) -> None:
        """Kills `nodes`, or all."""
        for node in nodes or self.nodes:
            self.cluster.kill(node)

    def guests(self, shell: Shell) -> frozenset[str]:
        """Returns the users that the application has added."""
        listing = json.loads(shell.run(f"user list --output json {self.flags}").out)
        names = (each["user"] for each in listing["users"])
        return frozenset(name for name in names if name.startswith("guest"))
