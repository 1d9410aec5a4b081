"""Clusters of kvstore and etcd whose nodes have a CPU quota, and one measured run on them."""

import json
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import asdict, dataclass
from math import ceil
from pathlib import Path
from typing import Final

from benchmarks.etcd.build import build
from benchmarks.etcd.cases import CALLERS_PER_ETCD_CLIENT, RunSize, go_command
from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.scale_out import callers
from benchmarks.scale_out.callers import KEYS, TIMEOUT_S, VALUE_BYTES, Call, Run, tagged_key_of
from benchmarks.support.cgroups import CpuQuota, cpu_quota
from benchmarks.support.clients import ClientProcess
from benchmarks.support.local import pids, put_keys, spread_leaders, terms
from benchmarks.support.procfs import exact_cpu_seconds, idle_seconds
from kvstore import Client, LocalCluster

PERIOD_MS: Final = 20
_ONE_THREAD: Final = ("env", "GOMAXPROCS=1")
_SATURATED: Final = 0.85
"""A node that uses this much of its quota is the bottleneck."""
_EXHAUSTED: Final = 0.95
"""The load may use this much of one core, and everything together this much of the host."""


@dataclass(frozen=True, slots=True)
class Result:
    """The throughput of one run, and the CPU time that shows what limited it."""

    per_s: float
    p50_ms: float
    busiest: float
    """The largest part of its quota that a node has used."""
    load_cores: float
    host_share: float

    def __str__(self) -> str:
        return f"{self.per_s:,.0f}/s, p50 {self.p50_ms:.0f} ms; {self.problem or 'saturated'}"

    @property
    def problem(self) -> str | None:
        """Why the run does not show what the nodes can serve, if it does not."""
        if self.host_share > _EXHAUSTED:
            return f"the host was {self.host_share:.0%} busy: stop other work, or lower --share"
        if self.load_cores > _EXHAUSTED:
            return f"the load took {self.load_cores:.0%} of a core: lower --share"
        if self.busiest < _SATURATED:
            return f"no node used more than {self.busiest:.0%} of its quota: raise --callers"
        return None


@dataclass(frozen=True, slots=True)
class Cluster:
    """A running cluster with KEYS keys."""

    pids: Sequence[int]
    load: Callable[[Run], AbstractContextManager[ClientProcess]]
    """Gives a run to a client process."""
    terms: Callable[[], int]
    """Returns the sum of the terms of all Raft groups."""
    leader: Callable[[], int] = lambda: 0
    """Returns the position of a node that leads."""


class LimitedCluster:
    """A cluster in which each node has a share of a core."""

    def __init__(self, cluster: Cluster, quotas: Sequence[CpuQuota], share: float) -> None:
        self._cluster, self._quotas, self._share = cluster, quotas, share
        self._shares = [share] * len(quotas)
        for quota in quotas:
            quota.set(share)

    @contextmanager
    def throttled(self, factor: int, *, is_leader: bool) -> Iterator[None]:
        """Divides the share of a leader or a follower by `factor`."""
        node = (self._cluster.leader() + (not is_leader)) % len(self._quotas)
        self._shares[node] /= factor
        self._quotas[node].set(self._shares[node], period_ms=factor * PERIOD_MS)
        yield
        self._shares[node] = self._share
        self._quotas[node].set(self._share)

    def measure(self, run: Run) -> Result:
        """Runs a load. Raises ClientFailed."""
        with self._cluster.load(run) as client:
            client.wait_ready()
            client.go()
            time.sleep(run.warm_up_s)
            watched = (*self._cluster.pids, client.pid)
            before = _clocks(watched)
            time.sleep(run.seconds)
            took_s, *used_s = (
                now - then for now, then in zip(_clocks(watched), before, strict=True)
            )
            outcome = client.outcome(2 * TIMEOUT_S)
        idle, *nodes, load = (each / took_s for each in used_s)
        return Result(
            outcome.operations_per_s,
            outcome.latencies().quantile_ns(0.5) / 1e6,
            max(used / share for used, share in zip(nodes, self._shares, strict=True)),
            load,
            1 - idle / (os.cpu_count() or 1),
        )

    def offer(self, run: Run, arrivals: Sequence[float]) -> list[Call]:
        """Makes a call at each of the times, through a random caller. Raises ClientFailed."""
        with self._cluster.load(run) as client:
            client.wait_ready()
            client.send(json.dumps(arrivals))
            ended = client.receive(max(arrivals, default=0) + 4 * TIMEOUT_S)
        return [Call(*fields) for fields in ended["calls"]]


def _clocks(processes: Sequence[int]) -> list[float]:
    return [time.monotonic(), idle_seconds(), *map(exact_cpu_seconds, processes)]


@contextmanager
def limited(start: AbstractContextManager[Cluster], share: float) -> Iterator[LimitedCluster]:
    """Starts a cluster, and then limits each of its nodes to `share` of a core."""
    with start as cluster, ExitStack() as stack:
        quotas = [stack.enter_context(cpu_quota(pid, PERIOD_MS)) for pid in cluster.pids]
        yield LimitedCluster(cluster, quotas, share)


@contextmanager
def kvstore_cluster(
    nodes: int, partitions: int, clients: int, timeout_s: float = TIMEOUT_S, replicas: int = 3
) -> Iterator[Cluster]:
    """Runs kvstore, and a process with this many connected clients."""
    with (
        LocalCluster(nodes, partitions=partitions, replicas=replicas) as cluster,
        ExitStack() as stack,
    ):
        put_keys(cluster.endpoints, KEYS, VALUE_BYTES)
        with Client(cluster.endpoints, timeout_s=TIMEOUT_S) as kv:
            kv.put_many({tagged_key_of(number): os.urandom(VALUE_BYTES) for number in range(KEYS)})
        spread_leaders(cluster)
        options = (cluster.endpoints, str(clients), str(timeout_s))
        process = ClientProcess((sys.executable, "-P", callers.__file__, *options))
        stack.callback(process.kill)
        process.wait_ready()

        @contextmanager
        def load(run: Run) -> Iterator[ClientProcess]:
            process.send(json.dumps(asdict(run)))
            yield process

        yield Cluster(pids(cluster), load, lambda: _sum_of_terms(cluster.endpoints, partitions))


def _sum_of_terms(endpoints: str, partitions: int) -> int:
    """Waits until the meta group and each partition have a leader, which knows the term."""
    deadline_s = time.monotonic() + 2 * TIMEOUT_S
    with Client(endpoints, timeout_s=TIMEOUT_S) as kv:
        while len(found := terms(kv.status())) <= partitions:
            if time.monotonic() > deadline_s:
                raise SystemExit(f"a group has had no leader for {2 * TIMEOUT_S} s")
            time.sleep(0.5)
    return sum(found.values())


@contextmanager
def etcd_cluster(nodes: int, timeout_s: float = TIMEOUT_S) -> Iterator[Cluster]:
    """Runs etcd with one thread for Go code on each node, as on a machine with one core."""
    program = build()
    with (
        tempfile.TemporaryDirectory(prefix="kvstore-bench-") as folder,
        EtcdCluster(Path(folder), nodes, wrapper=lambda _: _ONE_THREAD, stop_timeout_s=1) as etcd,
    ):

        @contextmanager
        def load(run: Run, *more: str) -> Iterator[ClientProcess]:
            size = RunSize(run.seconds, run.warm_up_s, KEYS, VALUE_BYTES)
            clients = ceil(run.callers / (CALLERS_PER_ETCD_CLIENT if run.shares_clients else 1))
            options = (
                *("-op", run.call, "-callers", str(run.callers), "-connections", str(clients)),
                *("-seed", str(run.seed), "-timeout", f"{timeout_s}s"),
            )
            process = ClientProcess(go_command(program, etcd.endpoints, size, options, more))
            try:
                yield process
            finally:
                process.kill()

        with load(Run("get", 1, 0, 0, 0), "-load") as loader:
            loader.wait_ready()
        etcd.restart()  # the preload enlarges its read buffer, which never shrinks
        yield Cluster(etcd.pids, load, etcd.term, etcd.leader)
