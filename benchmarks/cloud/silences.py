"""Measures whether work that reads much from a slow disk keeps a node from responding."""

import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from multiprocessing import get_context
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Final

from benchmarks.cloud.delays import Injector
from benchmarks.large.data import Dataset
from benchmarks.large.join import partitions_when_settled
from benchmarks.large.timed import scrub
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.local import ElectionTally
from kvstore import Client, LocalCluster, TransactionConflict
from kvstore.cli.main import main as run_command
from kvstore.local.health import HealthProbe
from kvstore.proof.bench.workloads import key_of
from kvstore.proof.chaos.slow_reads import DelayFile

COLUMNS: Final = ("", "seconds", "outcome", "slow reads", "elections", "longest silence (ms)")
_TIMEOUT_S: Final = 60.0
_PROBE_EVERY_S: Final = 0.02
_AFTERMATH_S: Final = 1.5
"""Longer than an election timeout."""
_EXPIRING_SHARE: Final = 10
"""One in this many keys expires."""
_EXPIRING_PER_S: Final = 10_000
"""The slowest rate of puts at which all TTLs are still set before they end."""
_QUIET_S: Final = 3.0
_TRANSACTIONS: Final = 20
_RANGE_KEYS: Final = 5000


@dataclass(frozen=True, slots=True)
class Job:
    """What the process that does the work knows about the cluster."""

    data_dir: Path
    endpoints: str
    data: Dataset
    reads: DelayFile
    environment: dict[str, str]
    """The variables that give a new node a slow disk."""
    scratch: Path


def _scan(job: Job) -> None:
    with Client(job.endpoints, timeout_s=_TIMEOUT_S) as client:
        _expect_all_keys(job, sum(1 for _ in client.scan()))


def _count(job: Job) -> None:
    with Client(job.endpoints, timeout_s=_TIMEOUT_S) as client:
        _expect_all_keys(job, client.count())


def _expect_all_keys(job: Job, found: int) -> None:
    if found != job.data.keys:
        raise SystemExit(f"found {found:,} keys of {job.data.keys:,}")


def _backup(job: Job) -> None:
    options = ("--endpoints", job.endpoints, "--timeout", str(_TIMEOUT_S))
    raise SystemExit(run_command((*options, "backup", str(job.scratch / "backup"))))


def _scrub(job: Job) -> None:
    scrub(job.endpoints)


def _set_ttls(endpoints: str, data: Dataset) -> None:
    """Gives keys all over the data TTLs that end together, and returns just before they do."""
    numbers = range(0, data.keys, _EXPIRING_SHARE)
    end_s = time.monotonic() + 1 + len(numbers) / _EXPIRING_PER_S
    with Client(endpoints, timeout_s=_TIMEOUT_S) as client:
        for first in range(0, len(numbers), 1000):
            batch = {key_of(n): os.urandom(data.value_bytes) for n in numbers[first : first + 1000]}
            client.put_many(batch, ttl=max(1.0, end_s - time.monotonic()))
    time.sleep(max(0.0, end_s - time.monotonic() - 0.5))


def _expiry(job: Job) -> None:
    """Waits until the nodes have stopped reading."""
    before = None
    while (reads := job.reads.read().number) != before:
        before = reads
        time.sleep(_QUIET_S)


def _transactions(job: Job) -> None:
    random = Random(0)
    with Client(job.endpoints, timeout_s=_TIMEOUT_S) as client:
        for _ in range(_TRANSACTIONS):
            first = random.randrange(max(1, job.data.keys - _RANGE_KEYS))
            with suppress(TransactionConflict), client.begin() as transaction:
                transaction.scan(start=key_of(first), end=key_of(first + _RANGE_KEYS))
                transaction.put(key_of(first), os.urandom(job.data.value_bytes))


def _join(job: Job) -> None:
    os.environ.update(job.environment)
    node = LocalCluster.attach(job.data_dir).add()
    with Client(job.endpoints, timeout_s=_TIMEOUT_S) as client:
        while not partitions_when_settled(client, node):
            time.sleep(0.5)


WORK: Final[dict[str, tuple[str, Callable[[Job], None]]]] = {
    "scan": ("a full scan", _scan),
    "count": ("a count of all keys", _count),
    "backup": ("a backup", _backup),
    "scrub": ("a scrub", _scrub),
    "expiry": (f"one in {_EXPIRING_SHARE} keys expires", _expiry),
    "ranges": (f"transactions that read {_RANGE_KEYS:,} keys as a range", _transactions),
    "join": ("a node joins (each leadership transfer counts as an election)", _join),
}


def measure_work(
    name: str, cluster: LocalCluster, data: Dataset, injector: Injector, limit_s: float
) -> tuple[object, ...]:
    """Does the WORK `name` for at most `limit_s`, and returns a row of COLUMNS."""
    what, work = WORK[name]
    reads, environment = injector.files["read_s"], injector.table_reads_environment()
    if work is _expiry:
        _set_ttls(cluster.endpoints, data)
    with Client(cluster.endpoints, timeout_s=_TIMEOUT_S) as client, TemporaryDirectory() as scratch:
        job = Job(cluster.data_dir, cluster.endpoints, data, reads, environment, Path(scratch))
        tally, reads_before = ElectionTally(client.status()), reads.read().number
        with probed(cluster) as silences_s, injector.applied():
            began_s = time.monotonic()
            outcome = _run_in_process(work, job, limit_s)
            took_s = time.monotonic() - began_s
            time.sleep(_AFTERMATH_S)
        cluster.wait_ready()
        elections = tally.since_last(client.status())
    slow_reads, silence_ms = reads.read().number - reads_before, 1000 * max(silences_s)
    return what, f"{took_s:.0f}", outcome, f"{slow_reads:,}", elections, f"{silence_ms:.0f}"


def _run_in_process(work: Callable[[Job], None], job: Job, limit_s: float) -> str:
    """Runs `work` in another process, where it cannot delay the probes. Returns its outcome."""
    process = get_context("spawn").Process(target=work, args=(job,))
    process.start()
    try:
        # A plain join would also wait for a node that the work has started.
        until_s = time.monotonic() + limit_s
        while process.is_alive() and time.monotonic() < until_s:
            process.join(0.1)
        CONDITIONS.failed += bool(process.exitcode)
        return {None: "stopped", 0: "finished"}.get(process.exitcode, "failed")
    finally:
        process.kill()
        process.join()


@contextmanager
def probed(cluster: LocalCluster) -> Iterator[list[float]]:
    """Keeps sending health checks to each node, and yields a growing list of their durations.

    A node that joins is included from its first response on.
    """
    durations_s = [0.0]
    done = threading.Event()

    def probe(position: int) -> None:
        while len(addresses := list(cluster.addresses.values())) <= position:
            if done.wait(0.5):
                return
        has_responded = False
        health = HealthProbe()
        while not done.wait(_PROBE_EVERY_S):
            began_s = time.monotonic()
            is_serving = health.check(addresses[position], _TIMEOUT_S)
            if has_responded:
                durations_s.append(time.monotonic() - began_s)
            has_responded = has_responded or is_serving is not None

    positions = range(len(cluster.node_ids) + 1)
    threads = [threading.Thread(target=probe, args=(each,)) for each in positions]
    for thread in threads:
        thread.start()
    try:
        yield durations_s
    finally:
        done.set()
        for thread in threads:
            thread.join()
