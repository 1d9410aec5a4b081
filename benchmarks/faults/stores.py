"""Starts clusters of kvstore and etcd on three hosts each."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.etcd.build import build
from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.faults import load
from benchmarks.support.local import spread_leaders
from kvstore import LocalCluster
from kvstore.proof.chaos.hosts.host import Host
from kvstore.proof.chaos.hosts.network import HostNetwork

_NODES: Final = ("n1", "n2", "n3")


@dataclass(frozen=True, slots=True)
class Store:
    """A running cluster."""

    name: str
    endpoints: str
    hosts: Sequence[Host]
    victim: Host
    """The host that a fault of one node hits."""
    load_command: Sequence[str]


@contextmanager
def kvstore_store(network: HostNetwork, folder: Path) -> Iterator[Store]:
    """Runs kvstore. Each node, including the victim, leads a third of the partitions."""
    hosts = [network.add_host(node) for node in _NODES]
    places = {host.name: host.place for host in hosts}
    cluster = LocalCluster(len(hosts), data_dir=folder / "kvstore", places=places)
    try:
        cluster.up()
        spread_leaders(cluster)
        command = (sys.executable, "-P", load.__file__)
        yield Store("kvstore", cluster.endpoints, hosts, hosts[0], command)
    finally:
        cluster.kill_all()


@contextmanager
def etcd_store(network: HostNetwork, folder: Path, victim: str | None) -> Iterator[Store]:
    """Runs etcd. `victim` is "leader" or "follower", or None if the fault hits no single node."""
    program = build(Path(__file__).parent)
    name = f"etcd-{victim}" if victim else "etcd"
    hosts = {node: network.add_host(f"{name}-{node}") for node in _NODES}
    with EtcdCluster(
        folder / name,
        hosts=[host.address for host in hosts.values()],
        wrapper=lambda data_dir: hosts[data_dir.name].command_prefix,
    ) as etcd:
        chosen = _NODES[(etcd.leader() + (victim == "follower")) % len(_NODES)]
        title = f"etcd, its {victim}" if victim else "etcd"
        yield Store(title, etcd.endpoints, list(hosts.values()), hosts[chosen], (str(program),))
