"""Measures how greedy clients, a hot key and a slow follower affect other clients.

Runs three local nodes with default settings. A modest client with four callers puts keys: alone,
next to greedy clients (two processes with 1,024 callers each, on all keys), and next to the same
clients on one hot key. Four equal clients then put at the same time, and the slowest one's
throughput is compared with the fastest one's.

Finally, with all leaders on one node, 256 callers put while all nodes are healthy, and while a
follower is paused 90% of the time. The cases alternate over several rounds. Figures are medians.
"""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from benchmarks.support.clients import ClientProcess, kvstore_clients
from benchmarks.support.local import gather_leaders, plan, put_keys
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import LocalCluster
from kvstore.proof.bench.load import LoadPlan
from kvstore.proof.bench.outcome import LoadResult
from kvstore.proof.bench.workloads import PUT

MODEST_CALLERS: Final = 4
GREEDY_CALLERS: Final = 1024
GREEDY_CLIENTS: Final = 2
EQUAL_CALLERS: Final = 64
EQUAL_CLIENTS: Final = 4
MANY_CALLERS: Final = 256
PAUSED_S: Final = 0.45
RUNNING_S: Final = 0.05
KEYS: Final = 10_000
_GRACE_S: Final = 60.0

FIELDS: Final = ("puts_per_s", "p50_ms", "p99_ms", "failures")
_BESIDE: Final[Mapping[str, int | None]] = {
    "alone": None,
    "all keys": KEYS,
    "a hot key": 1,
}
"""The number of keys that the greedy clients put, or None for no greedy clients."""
_HEALTHY: Final = "256 callers, nodes well"
_SLOW: Final = "256 callers, a follower slow"

Runs = dict[str, list[dict[str, float]]]
"""The figures of each run, by case name."""


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("fairness", __doc__)
    parser.add_argument("--rounds", type=int, default=5, help="runs per case (5)")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of a run (5)")
    args = parser.parse_args(arguments)
    with LocalCluster(nodes=3) as cluster:
        about = machine_info(cluster.data_dir) | {"rounds": args.rounds, "seconds": args.seconds}
        put_keys(cluster.endpoints, KEYS, 256)
        runs, shares = run_competing_clients(cluster, args.rounds, args.seconds)
        runs |= with_a_slow_follower(cluster, args.rounds, args.seconds)
    medians = {
        name: {field: median_or_zero([one[field] for one in of]) for field in FIELDS}
        for name, of in runs.items()
    }
    pairs = zip(runs[_SLOW], runs[_HEALTHY], strict=True)
    ratio = median_or_zero([one["puts_per_s"] / other["puts_per_s"] for one, other in pairs])
    rows = [(name, *(f"{of[field]:g}" for field in FIELDS)) for name, of in medians.items()]
    table = markdown_table(("", "puts/s", "p50 (ms)", "p99 (ms)", "failures"), rows)
    table += (
        f"\nOf {EQUAL_CLIENTS} equal clients the least gets {median_or_zero(shares):.0%} of the"
        f" most. With a slow follower there are {ratio:.0%} of the puts.\n"
    )
    write_report(args.name, "Fairness", about, table)


def run_competing_clients(
    cluster: LocalCluster, rounds: int, seconds: float
) -> tuple[Runs, list[float]]:
    """Returns the runs of the modest and greedy clients, and for each round the ratio of the
    slowest to the fastest of the equal clients."""
    runs: Runs = {}
    shares: list[float] = []
    for _ in range(rounds):
        for name, keys in _BESIDE.items():
            loads = [plan(PUT, MODEST_CALLERS, seconds)]
            if keys is not None:
                loads.append(
                    plan(PUT, GREEDY_CALLERS, seconds, keys=keys, processes=GREEDY_CLIENTS)
                )
            modest, *greedy = run(cluster.endpoints, loads)
            runs.setdefault(f"modest, {name}", []).append(figures([modest]))
            if greedy:
                runs.setdefault(f"greedy, {name}", []).append(figures(greedy))
        equal = plan(PUT, EQUAL_CALLERS, seconds, processes=EQUAL_CLIENTS)
        rates = [each.operations_per_s for each in run(cluster.endpoints, [equal])]
        shares.append(min(rates) / max(rates))
    return runs, shares


def with_a_slow_follower(cluster: LocalCluster, rounds: int, seconds: float) -> Runs:
    """Runs many callers against one leading node, with and without a slow follower."""
    runs: Runs = {_HEALTHY: [], _SLOW: []}
    gather_leaders(cluster, cluster.node_ids[0])
    many = plan(PUT, MANY_CALLERS, seconds)
    for _ in range(rounds):
        runs[_HEALTHY].append(figures(run(cluster.endpoints, [many])))
        with slowed(follower_pid(cluster)):
            runs[_SLOW].append(figures(run(cluster.endpoints, [many])))
    return runs


def follower_pid(cluster: LocalCluster) -> int:
    """Returns the process id of the last node, which leads nothing after `gather_leaders`."""
    pid = cluster.status()[-1].pid
    assert pid is not None
    return pid


@contextlib.contextmanager
def slowed(pid: int) -> Iterator[None]:
    """Keeps a process paused for most of the time, with SIGSTOP and SIGCONT."""
    over = threading.Event()

    def stop_and_go() -> None:
        while not over.is_set():
            os.kill(pid, signal.SIGSTOP)
            over.wait(PAUSED_S)
            os.kill(pid, signal.SIGCONT)
            over.wait(RUNNING_S)

    thread = threading.Thread(target=stop_and_go)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def run(endpoints: str, loads: Sequence[LoadPlan]) -> list[LoadResult]:
    """Runs all `loads` concurrently, and returns the outcome of each client process, in order."""
    clients: list[ClientProcess] = []
    try:
        for load in loads:
            clients += kvstore_clients(endpoints, load)
        for client in clients:
            client.wait_ready()
        for client in clients:
            client.go()
        time.sleep(max(load.seconds for load in loads))
        return [client.outcome(_GRACE_S) for client in clients]
    finally:
        for client in clients:
            client.kill()


def figures(outcomes: Sequence[LoadResult]) -> dict[str, float]:
    """Returns the combined throughput, latency and failures of several clients."""
    whole = outcomes[0]
    for other in outcomes[1:]:
        whole.add(other)
    latencies = whole.latencies()
    return {
        "puts_per_s": round(whole.operations_per_s),
        "p50_ms": round(latencies.quantile_ns(0.5) / 1e6, 2),
        "p99_ms": round(latencies.quantile_ns(0.99) / 1e6, 2),
        "failures": float(whole.failures.total()),
    }
