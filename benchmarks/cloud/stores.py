"""Runs copies of loaded clusters of kvstore and etcd, under the delays of an injector."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.cloud.delays import Injector
from benchmarks.etcd.cases import RunSize, go_command
from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.large.data import Dataset, copy_of
from benchmarks.support.local import ElectionTally, run_with, spread_leaders
from kvstore import Client, LocalCluster
from kvstore.local import Place
from kvstore.local.plan import HOST
from kvstore.local.state import read_state, write_state

NODES: Final = ("n1", "n2", "n3")
PORTS_PER_STORE: Final = 10
_FIRST_LINK: Final = 6
"""The position of a store's first proxy among its ports."""
_LOAD_FLAGS: Final = ("--snapshot-count", "100")
"""Without this, a restarted etcd would hold all loaded keys in memory a second time, as its log."""


@dataclass(frozen=True, slots=True)
class Store:
    """A running cluster."""

    name: str
    endpoints: str
    injector: Injector
    new_terms: Callable[[], int]
    """Returns the number of elections since the last call."""
    is_etcd: bool = False


@contextmanager
def kvstore_cluster(
    data: Dataset, folder: Path, port: int, injector: Injector, python: str | None = None
) -> Iterator[LocalCluster]:
    """Runs a cluster with cold caches. Its nodes run the kvstore of `python`, or else this one."""
    build = run_with(python) if python else ()
    variables = [f"{name}={value}" for name, value in injector.table_reads_environment().items()]
    with ExitStack() as running:
        places = dict.fromkeys(NODES, Place(HOST, build))
        copy = running.enter_context(copy_of(data, folder, port, places))
        state = read_state(copy)
        routes = {}
        for link, node in enumerate(state.nodes.values(), port + _FIRST_LINK):
            node.command = [*injector.syncs_wrapper(), "/usr/bin/env", *variables, *build]
            if injector.delays.link_s:
                running.enter_context(injector.link(link, int(node.address.rpartition(":")[2])))
                routes[node.node_id] = f"{node.node_id}={HOST}:{link}"
        for node in state.nodes.values() if routes else ():
            others = (route for to, route in routes.items() if to != node.node_id)
            node.settings["peer_via"] = ",".join(others)
        write_state(copy, state)
        cluster = running.enter_context(LocalCluster.attach(copy))
        spread_leaders(cluster)
        yield cluster


@contextmanager
def kvstore_store(name: str, cluster: LocalCluster, injector: Injector) -> Iterator[Store]:
    """Describes a running `kvstore_cluster` as a Store."""
    with Client(cluster.endpoints, timeout_s=30) as client:
        tally = ElectionTally(client.status())
        yield Store(name, cluster.endpoints, injector, lambda: tally.since_last(client.status()))


@contextmanager
def etcd_store(
    data: Dataset, folder: Path, port: int, injector: Injector, cache_bytes: int, program: Path
) -> Iterator[Store]:
    """Runs etcd with `cache_bytes` of page cache for each node. `program` is the load generator."""
    # The nodes store their peers' ports with their data.
    loaded = folder / f"{data.keys}-keys-{data.value_bytes}-bytes-port-{port}"
    copy = loaded.with_suffix(".running")
    ports = range(port, port + 3 * len(NODES))

    def wrapper(data_dir: Path) -> tuple[str, ...]:
        pages = injector.page_reads_wrapper(data_dir / "member/snap/db", cache_bytes)
        return (*pages, *injector.syncs_wrapper())  # in this order, a sync waits only once

    with ExitStack() as running:
        for link in ports[_FIRST_LINK:]:
            running.enter_context(injector.link(link, link - len(NODES)))
        shutil.rmtree(copy, ignore_errors=True)
        if not loaded.exists():
            print(f"loading {data.keys:,} keys into etcd", flush=True)
            with EtcdCluster(copy, ports=ports, flags=_LOAD_FLAGS) as etcd:
                size = RunSize(0, 0, data.keys, data.value_bytes)
                command = go_command(program, etcd.endpoints, size, ("-load", "-callers", "4"))
                subprocess.run(command, input=b"", stdout=subprocess.DEVNULL, check=True)
            copy.rename(loaded)
        shutil.copytree(loaded, copy)
        etcd = running.enter_context(EtcdCluster(copy, ports=ports, wrapper=wrapper))
        terms = [etcd.term()]

        def new_terms() -> int:
            terms.append(etcd.term())
            return terms[-1] - terms[-2]

        yield Store("etcd", etcd.endpoints, injector, new_terms, is_etcd=True)
    shutil.rmtree(copy)  # after a failure it stays, for its logs
