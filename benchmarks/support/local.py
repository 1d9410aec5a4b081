"""Helpers for benchmarks that run a local cluster."""

import time
from collections.abc import Callable, Sequence
from random import Random

from benchmarks.support.procfs import cpu_seconds_of
from kvstore import Client, ClusterStatus, LocalCluster
from kvstore.local.gateways import Gateway
from kvstore.proof.bench.load import LoadPlan
from kvstore.proof.bench.workloads import BenchWorkload, key_of

_BYTES_AT_ONCE = 4 << 20
_TIMEOUT_S = 60.0
_SETTLES_WITHIN_S = 60.0
_AT_REST_CPU_S_PER_S = 0.2
"""Below this CPU use, three nodes together count as idle. Without any work they use 0.05."""


def pids(cluster: LocalCluster) -> list[int]:
    """Returns the process ids of the running nodes."""
    return [report.pid for report in cluster.status() if report.pid is not None]


def gateway_pid(cluster: LocalCluster, gateway: Gateway) -> int:
    """Returns the process id of a gateway that the cluster has started."""
    status = gateway.status(cluster.data_dir)
    if status is None or status.pid is None:
        raise SystemExit(f"the {gateway.name} gateway is not running")
    return status.pid


def put_keys(endpoints: str, keys: int, value_bytes: int) -> None:
    """Preloads the `keys` keys that a load will use, each with `value_bytes` random bytes."""
    random = Random(0)  # a node would compress equal values
    at_once = max(1, min(1000, _BYTES_AT_ONCE // max(1, value_bytes)))
    with Client(endpoints, timeout_s=_TIMEOUT_S) as client:
        for first in range(0, keys, at_once):
            numbers = range(first, min(keys, first + at_once))
            client.put_many({key_of(number): random.randbytes(value_bytes) for number in numbers})


def spread_leaders(cluster: LocalCluster) -> None:
    """Waits until each node leads its share of the partitions."""
    with Client(cluster.endpoints, timeout_s=_TIMEOUT_S) as client:
        if unsettled := client.spread_leaders().unsettled:
            raise SystemExit(f"the leaders of partitions {unsettled} did not move")


def gather_leaders(cluster: LocalCluster, node_id: str) -> None:
    """Waits until the node `node_id` leads all partitions."""
    with Client(cluster.endpoints, timeout_s=_TIMEOUT_S) as client:
        if unsettled := client.gather_leaders(node_id).unsettled:
            raise SystemExit(f"the leaders of partitions {unsettled} did not move")


def run_with(python: str) -> tuple[str, ...]:
    """Returns a `Place.command` that replaces the interpreter of a node with `python`."""
    return "/bin/sh", "-c", 'shift; exec "$0" "$@"', python


def wait_until_idle(
    nodes: Sequence[int],
    within_s: float = _SETTLES_WITHIN_S,
    *,
    cpu_s: Callable[[Sequence[int]], float] = cpu_seconds_of,
    sleep: Callable[[float], None] = time.sleep,
) -> bool:
    """Waits until the nodes' CPU use shows that they are idle, so that compactions have finished.

    Returns whether that happened in `within_s` seconds.
    """
    before_s = cpu_s(nodes)
    for _ in range(int(within_s)):
        sleep(1.0)
        now_s = cpu_s(nodes)
        if now_s - before_s < _AT_REST_CPU_S_PER_S:
            return True
        before_s = now_s
    return False


def plan(
    workload: BenchWorkload,
    callers: int,
    seconds: float,
    *,
    keys: int = 10_000,
    value_bytes: int = 256,
    warm_up_s: float = 0.0,
    rate_per_s: float | None = None,
    processes: int = 1,
    seed: int = 0,
) -> LoadPlan:
    """Returns a LoadPlan with the benchmarks' defaults."""
    return LoadPlan(
        workload,
        callers,
        keys,
        value_bytes,
        seconds,
        warm_up_s,
        rate_per_s,
        seed,
        processes,
    )


def terms(status: ClusterStatus) -> dict[int, int]:
    """Returns the leader's term for each group that has a leader."""
    groups = (status.meta, *status.partitions)
    return {group.group: group.term for group in groups if group.term is not None}


def elections(before: ClusterStatus, after: ClusterStatus) -> int:
    """Returns the number of new terms, summed over the groups that had a leader both times."""
    then = terms(before)
    return sum(term - then[group] for group, term in terms(after).items() if group in then)


class ElectionTally:
    """Counts the new terms of a cluster's groups, even if a group is without a leader at times."""

    def __init__(self, status: ClusterStatus) -> None:
        self._terms = terms(status)

    def since_last(self, status: ClusterStatus) -> int:
        """Returns the number of terms that earlier calls have not counted."""
        then, self._terms = self._terms, self._terms | terms(status)
        return sum(self._terms[group] - term for group, term in then.items())
