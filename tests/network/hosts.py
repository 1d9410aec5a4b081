"""A network of hosts that can also start clusters and programs, and stops them at its end."""

import ctypes
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from kvstore.errors import Unavailable
from kvstore.local import LocalCluster
from kvstore.proof.chaos import commands
from kvstore.proof.chaos.hosts.delay_line import why_delays_unavailable
from kvstore.proof.chaos.hosts.host import Host
from kvstore.proof.chaos.hosts.network import HostNetwork

KVSTORE = (sys.executable, "-P", "-m", "kvstore")


def skip_without_hosts() -> None:
    """Skips the test unless this machine can build hosts, and inject every fault."""
    reason = (
        commands.why_namespaces_unavailable()
        or commands.why_missing("tc")
        or why_delays_unavailable()
    )
    if reason is None:
        try:
            commands.run(("unshare", "--net", "true"))
        except Unavailable as problem:  # Root in a container may lack the capability.
            reason = str(problem)
    if reason is not None:
        pytest.skip(f"needs network namespaces, and {reason} (see tests/install_programs.sh)")


class Hosts(HostNetwork):
    """A `HostNetwork` for tests. Its clusters keep their data in `folder`."""

    def __init__(self, folder: Path, *, zones: Sequence[str] = (), round_trip_s: float = 0) -> None:
        super().__init__(zones=zones, round_trip_s=round_trip_s)
        self._folder = folder
        self._started = ExitStack()

    def __getitem__(self, name: str) -> Host:
        return self.hosts[name]

    def close(self) -> None:
        try:
            self._started.close()
        finally:
            super().close()

    def cluster(self, nodes: int = 3, *, prefix: str = "", **options: Any) -> LocalCluster:
        """Starts a cluster whose node n1 runs on the host PREFIXn1, and so on.

        Missing hosts are added, and take turns in the network's zones. `options` are those of
        `LocalCluster`.
        """
        places, settings = {}, options.pop("node_settings", {})
        for index in range(nodes):
            node = f"n{index + 1}"
            if prefix + node not in self.hosts:
                zone = self._zones[index % len(self._zones)] if self._zones else None
                self.add_host(prefix + node, zone)
                if zone:
                    settings[node] = {"zone": zone, **settings.get(node, {})}
            places[node] = self[prefix + node].place
        folder = self._folder / f"{prefix}cluster"
        cluster = LocalCluster(
            nodes, data_dir=folder, places=places, node_settings=settings, **options
        )
        self._started.callback(cluster.kill_all)
        cluster.up()
        return cluster

    def start(self, host: str, *command: object, **options: Any) -> subprocess.Popen[str]:
        """Starts a program on `host`. `options` are those of `subprocess.Popen`."""
        words = [*self[host].command_prefix, *map(str, command)]
        process = self._started.enter_context(subprocess.Popen(words, text=True, **options))
        self._started.callback(process.kill)
        return process

    def run(
        self, host: str, *command: object, timeout_s: float = 120
    ) -> subprocess.CompletedProcess[str]:
        """Runs a program on `host` to its end, and returns its exit code and output."""
        words = [*self[host].command_prefix, *map(str, command)]
        return subprocess.run(words, capture_output=True, text=True, timeout=timeout_s, check=False)


@contextmanager
def entered(host: Host) -> Iterator[None]:
    """Within the block, the calling thread opens its sockets on `host`.

    Those sockets, and the threads that it starts meanwhile, stay on the host afterwards.
    """
    if host.namespace is None:
        yield
        return
    with (
        Path("/proc/thread-self/ns/net").open() as home,
        Path("/run/netns", host.namespace).open() as own,
    ):
        _set_namespace(own.fileno())
        try:
            yield
        finally:
            _set_namespace(home.fileno())


def _set_namespace(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, 0) != 0:
        raise OSError(f"cannot enter a namespace: {os.strerror(ctypes.get_errno())}")
