"""Bulk jobs use a thin link well, and disturb nobody.

Each job must reach half of the link's speed, move at most 1.5 times the bytes that it needs, and
cause no election, while all small puts of another client succeed. `-m chaos -s` runs the rest of
the matrix, and prints the figures.
"""

import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from subprocess import DEVNULL, PIPE

import pytest

from kvstore import Client, KVStoreError
from kvstore.proof.chaos.hosts.filters import loss
from kvstore.proof.chaos.hosts.host import Host
from tests.network.hosts import KVSTORE, Hosts, entered
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

MIB = 1 << 20
ENOUGH_S = 200


class Job:
    """A cluster of three nodes, the host "app", and the items that a job moves."""

    def __init__(self, hosts: Hosts, folder: Path, mbit_per_s: int, value_bytes: int) -> None:
        self.hosts, self.folder, self._mbit_per_s = hosts, folder, mbit_per_s
        self.cluster = hosts.cluster()
        self.nodes = [hosts[name] for name in ("n1", "n2", "n3")]
        self.app = hosts.add_host("app")
        keys = max(24, mbit_per_s * 1_000_000 // value_bytes)
        self.items = {b"data/%06d" % each: os.urandom(value_bytes) for each in range(keys)}
        self.size = keys * value_bytes
        self.kv = Client(self.cluster.endpoints, timeout_s=ENOUGH_S)

    def command(self, *words: object) -> tuple[object, ...]:
        return *KVSTORE, *words, "--endpoints", self.cluster.endpoints

    def run(self, *words: object) -> None:
        done = self.hosts.run("app", *self.command(*words), timeout_s=ENOUGH_S)
        assert done.returncode == 0, done.stderr

    @contextmanager
    def service(self, host: str, *words: object) -> Iterator[None]:
        """Runs a command within the block. It must not have to repeat anything."""
        process = self.hosts.start(host, *self.command(*words), stdout=PIPE, stderr=PIPE)
        yield
        process.terminate()
        assert "again" not in process.communicate()[1]

    @contextmanager
    def measured(self, receivers: Sequence[Host], *, is_join: bool = False) -> Iterator[None]:
        """Limits the links of `receivers`, which each need all items once, and judges the block.

        A fourth node needs three quarters of the items, and some leaders move for its sake.
        Only the transfer must be fast: on a busy machine, the CPU delays what precedes and follows.
        """

        def received() -> int:
            return sum(host.traffic().received for host in receivers)

        def time_of_arrival_s(fraction: float) -> float:
            while received() - before < fraction * needed and not is_over.wait(0.1):
                pass
            return time.monotonic()

        size = self.size * (0.75 if is_join else 1)
        needed, is_over = size * len(receivers), threading.Event()
        terms = self._settled_terms()
        for host in receivers:
            host.limit(self._mbit_per_s)
        before = received()
        with ThreadPoolExecutor() as threads:
            began = threads.submit(time_of_arrival_s, 0.02)
            arrived = threads.submit(lambda: began.result() and time_of_arrival_s(1.02))
            puts = threads.submit(lambda: began.result() and self._put(is_over))
            try:
                yield
                ended_s = time.monotonic()
            finally:
                is_over.set()
        ideal_s = 8 * size / (self._mbit_per_s * 1e6)
        share, to_the_end = (
            ideal_s / (end - began.result()) for end in (arrived.result(), ended_s)
        )
        overhead, (slowest_s, failures) = (received() - before) / needed, puts.result()
        for host in receivers:
            host.limit(None)
        elections = sum(
            term - terms[group][0]
            for group, (term, leader) in enumerate(self._terms())
            if leader == terms[group][1] or not is_join
        )
        print(  # noqa: T201 - the figures are for people
            f"{share:.0%} of the link ({to_the_end:.0%} to the job's end), {overhead:.2f} times the"
            f" bytes, {elections} elections, {len(failures)} failed puts, slowest {slowest_s:.1f} s"
        )
        assert not failures
        assert not elections
        assert overhead <= 1.5
        assert share >= 0.5

    def _terms(self) -> list[tuple[int, str | None]]:
        return [(each.term or 0, each.leader) for each in self.kv.status().partitions]

    def _settled_terms(self) -> list[tuple[int, str | None]]:
        """Waits until leaders no longer move, as they do in a new cluster."""
        seen = [self._terms()]

        def is_settled() -> bool:
            seen.append(self._terms())
            return seen[-15:] == [seen[-1]] * 15

        block_until(is_settled, "the leaders stay")
        return seen[-1]

    def _put(self, is_over: threading.Event) -> tuple[float, list[KVStoreError]]:
        """Puts small values with the default timeout. Returns the longest wait, and the errors."""
        slowest_s, failures = 0.0, []
        with Client(self.cluster.endpoints) as kv:
            for number in count():
                began_s = time.monotonic()
                try:
                    kv.put(f"small/{number}", "x")
                except KVStoreError as problem:
                    failures.append(problem)
                slowest_s = max(slowest_s, time.monotonic() - began_s)
                if is_over.wait(0.1):
                    break
        return slowest_s, failures


def write(job: Job) -> None:
    with job.measured(job.nodes):
        job.kv.put_many(job.items)


def restore(job: Job, *options: str) -> None:
    job.kv.put_many(job.items)
    job.run("backup", job.folder / "backup")
    job.kv.delete_range(prefix="data/")
    with job.measured(job.nodes):
        job.run("restore", job.folder / "backup", *options)
    assert job.kv.count(prefix="data/") == len(job.items)


def replace_prefix(job: Job) -> None:
    restore(job, "--prefix", "data/", "--replace", "--yes")


def read(job: Job) -> None:
    job.kv.put_many(job.items)
    with entered(job.app):
        kv = Client(job.cluster.endpoints, timeout_s=ENOUGH_S)
        kv.get("connect")
    with kv, job.measured([job.app]):
        assert kv.get_many(job.items) == job.items


def scan(job: Job) -> None:
    job.kv.put_many(job.items)
    with entered(job.app):
        kv = Client(job.cluster.endpoints)
        kv.get("connect")
    with kv, job.measured([job.app]):
        assert dict(kv.scan(prefix="data/")) == job.items


def export(job: Job) -> None:
    job.kv.put_many(job.items)
    with job.measured([job.app]):
        job.run("export", job.folder / "export.jsonl", "--prefix", "data/", "--snapshot")


def backup(job: Job) -> None:
    job.kv.put_many(job.items)
    with job.measured([job.app]):
        job.run("backup", job.folder / "backup")


def continuous_backup(job: Job) -> None:
    def stored_bytes() -> int:
        return sum(each.stat().st_size for each in archive.glob("increments/**/*"))

    archive = job.folder / "archive"
    with job.service("app", "backup", "--continuous", archive):
        block_until(lambda: any(archive.glob("bases/*")), "there is a base")
    job.kv.put_many(job.items)
    with job.measured([job.app]), job.service("app", "backup", "--continuous", archive):
        block_until(lambda: stored_bytes() > job.size, "the increment is stored", within_s=ENOUGH_S)


def mirror(job: Job, *, is_first_copy: bool = False) -> None:
    standby = job.hosts.cluster(1, prefix="b")
    words = "mirror", "--prefix", "data/", "--to", standby.endpoints
    with Client(standby.endpoints, timeout_s=ENOUGH_S) as copy:
        if not is_first_copy:
            with job.service("bn1", *words):
                for key in ("data/copied", "data/followed"):
                    job.kv.put(key, "x")
                    block_until(lambda key=key: copy.exists(key), "the mirror follows")
        job.kv.put_many(job.items)
        with job.measured([job.hosts["bn1"]]), job.service("bn1", *words):
            block_until(
                lambda: copy.count(prefix="data/0") == len(job.items),
                "all arrive",
                within_s=ENOUGH_S,
            )


def first_copy(job: Job) -> None:
    mirror(job, is_first_copy=True)


def join(job: Job) -> None:
    def has_joined() -> bool:
        shape = job.kv.status().shape
        return shape.is_settled and "n4" in shape.nodes and shape.nodes["n4"].partitions > 0

    # The link idles for most of a second between two moves, so partitions must not be tiny.
    for copy in range(3):
        job.kv.put_many({b"%b/%d" % (key, copy): value for key, value in job.items.items()})
    job.size *= 3
    newcomer = job.hosts.add_host("n4")
    with job.measured([newcomer], is_join=True):
        job.hosts.start(
            "n4",
            *(*KVSTORE, "serve", "--node-id", "n4", "--listen", f"{newcomer.address}:7000"),
            *("--data-dir", job.folder / "n4", "--join", job.cluster.endpoints),
            "--allow-anonymous",
            stderr=DEVNULL,
        )
        block_until(has_joined, "the new node has its partitions", within_s=ENOUGH_S)


USUAL = (read, write, continuous_backup, mirror)
MATRIX = [
    pytest.param(
        work,
        *shape,
        marks=() if work in USUAL and shape == (10, 10_000) else pytest.mark.chaos,
    )
    for work in (*USUAL, join, restore, replace_prefix, first_copy, scan, backup, export)
    for shape in ((10, 10_000), (10, MIB), (50, 10_000), (50, MIB))
]


@pytest.mark.parametrize(("work", "mbit_per_s", "value_bytes"), MATRIX)
def test_a_job_uses_a_thin_link_well_and_disturbs_nobody(
    hosts: Hosts, tmp_path: Path, work: Callable[[Job], None], mbit_per_s: int, value_bytes: int
) -> None:
    job = Job(hosts, tmp_path, mbit_per_s, value_bytes)
    with job.kv:
        work(job)


@pytest.mark.chaos
def test_a_replica_catches_up_over_a_distant_link_that_loses_packets(hosts: Hosts) -> None:
    def lag() -> int:
        return sum((each.lag or {}).get("n3", 1) for each in kv.status().partitions)

    cluster = hosts.cluster()
    with Client(cluster.endpoints, timeout_s=ENOUGH_S) as kv:
        cluster.stop("n3")
        kv.put_many({b"%d" % each: os.urandom(10_000) for each in range(600)})
        hosts["n3"].delay(0.08)
        hosts.add_filter(loss(0.02), hosts.links_of("n3"))
        before, began_s = hosts["n3"].traffic().received, time.monotonic()
        cluster.start("n3", wait=False)
        block_until(lambda: not lag(), "n3 has caught up", within_s=ENOUGH_S)
        overhead = (hosts["n3"].traffic().received - before) / 6e6
        print(f"{time.monotonic() - began_s:.0f} s, {overhead:.2f} times the bytes")  # noqa: T201
        assert 1 <= overhead <= 1.5
