"""Measures the time, space and memory that each job takes on three nodes with gigabytes of data.

The nodes have default settings, and a cgroup's memory limit if this process may create cgroups.
The data are loaded, left alone beside one lock, and overwritten in random order. A wiped node is
rebuilt under writes. A tenth of the keys is restored from a backup, and nine tenths are deleted.

The default of 10 GB needs 70 GB of free space. Exits with code 1 if a key is lost or wrong, or if
a node exits.
"""

import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Final

from benchmarks.large.data import SETTLE_S
from benchmarks.large.records import PARTS, Records, prefix_of
from benchmarks.large.timed import scrub
from benchmarks.support import procfs
from benchmarks.support.cgroups import memory_cgroup
from benchmarks.support.local import wait_until_idle
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import Client, LocalCluster
from kvstore.local.waiting import wait_caught_up
from kvstore.parsing.values import parse_size

_COLUMNS: Final = (
    "job",
    "seconds",
    "CPU seconds",
    "MB written",
    "peak of disk (MB)",
    "disk afterwards (MB)",
    "peak of memory (MiB)",
)
_TIMEOUT_S: Final = 120.0
_JOB_S_MAX: Final = 3600.0
_LOCK_EVERY_S: Final = 5.0
_PUTS_PER_S: Final = 100


class Jobs:
    """The jobs of the benchmark. Each leaves the cluster ready for the next."""

    def __init__(
        self,
        cluster: LocalCluster,
        client: Client,
        records: Records,
        cgroups: Mapping[str, Path | None],
    ) -> None:
        self._cluster, self._client, self._records = cluster, client, records
        self._cgroups, self._random = cgroups, Random(0)
        self._backup = cluster.data_dir / "all.backup"
        self._pids: dict[str, int] = {}
        self._find_processes()

    def load(self) -> None:
        """Puts all keys in ascending order."""
        self._records.write(self._client, range(self._records.keys))

    def settle(self) -> None:
        """Waits until the compactions have finished."""
        wait_until_idle([*self._pids.values()], SETTLE_S)

    def lock(self, seconds: float) -> None:
        """Takes and releases a lock every five seconds."""
        for _ in range(round(seconds / _LOCK_EVERY_S)):
            with self._client.lock(f"{prefix_of(PARTS // 2)}lock"):
                pass
            time.sleep(_LOCK_EVERY_S)

    def overwrite(self) -> None:
        """Puts all keys again, in random order."""
        keys = self._records.keys
        self._records.write(self._client, self._random.sample(range(keys), keys))

    def rebuild(self) -> None:
        """Deletes the data of one node, and writes until that node has caught up."""
        cluster, node = self._cluster, self._cluster.node_ids[-1]
        del self._pids[node]
        cluster.kill(node)
        shutil.rmtree(cluster.data_dir / node / "data")
        cluster.start(node, rejoin=True, wait=False)
        self._find_processes()
        with ThreadPoolExecutor(1) as threads:
            caught_up = threads.submit(wait_caught_up, cluster.endpoints, node, _JOB_S_MAX)
            while not wait([caught_up], 1.0).done:
                numbers = self._random.sample(range(self._records.keys), _PUTS_PER_S)
                self._records.write(self._client, numbers)
            caught_up.result()

    def back_up(self) -> None:
        """Writes all keys to a file."""
        self._kvstore("backup", str(self._backup))

    def restore(self) -> None:
        """Deletes the first tenth of the keys, and restores it from the backup."""
        self._client.delete_range(prefix=prefix_of(0))
        self._kvstore("restore", str(self._backup), "--prefix", prefix_of(0), "--replace", "--yes")
        self._backup.unlink()

    def delete(self) -> None:
        """Deletes all keys but the first tenth."""
        for part in range(1, PARTS):
            self._client.delete_range(prefix=prefix_of(part))

    def wait_for_space(self, bytes_max: int) -> None:
        """Waits until no node takes more than `bytes_max` on disk."""
        deadline_s = time.monotonic() + _JOB_S_MAX
        while self._disk_bytes() > bytes_max:
            if time.monotonic() > deadline_s:
                raise SystemExit(f"a node still takes {self._disk_bytes():,} bytes")
            time.sleep(1)

    def measure(self, name: str, job: Callable[[], object]) -> tuple[object, ...]:
        """Runs `job`, and returns its row. Each figure is that of the node where it is highest."""
        before = {}
        for pid in self._pids.values():
            procfs.reset_peak(pid)
            before[pid] = procfs.cpu_seconds(pid), procfs.written_bytes(pid)
        began_s, peak_disk = time.monotonic(), self._disk_bytes()
        with ThreadPoolExecutor(1) as threads:
            running = threads.submit(job)
            while not wait([running], 1.0).done:
                peak_disk = max(peak_disk, self._disk_bytes())
            running.result()
        if down := [report.node_id for report in self._cluster.status() if report.pid is None]:
            raise SystemExit(f"{down[0]} has exited:\n{self._cluster.logs(down[0], 20)}")
        since = {pid: before.get(pid, (0.0, 0)) for pid in self._pids.values()}
        written = max(procfs.written_bytes(pid) - then for pid, (_, then) in since.items())
        row = (
            name,
            f"{time.monotonic() - began_s:.0f}",
            f"{max(procfs.cpu_seconds(pid) - then for pid, (then, _) in since.items()):.0f}",
            f"{written / 1e6:,.1f}",
            f"{peak_disk / 1e6:,.0f}",
            f"{self._disk_bytes() / 1e6:,.0f}",
            max(map(procfs.peak_bytes, since)) >> 20,
        )
        print(", ".join(map("{}: {}".format, _COLUMNS, row)), flush=True)
        return row

    def _find_processes(self) -> None:
        """Records the pid of each node that runs, and puts that process under its limit."""
        for report in self._cluster.status():
            if report.pid is not None:
                self._pids[report.node_id] = report.pid
                if members := self._cgroups[report.node_id]:
                    members.write_text(str(report.pid), encoding="ascii")

    def _disk_bytes(self) -> int:
        folder = self._cluster.data_dir
        return max(procfs.disk_usage(folder / node)[1] for node in self._cgroups)

    def _kvstore(self, *words: str) -> None:
        command = (sys.executable, "-m", "kvstore", *words, "--endpoints", self._cluster.endpoints)
        subprocess.run(command, check=True)


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("lifecycle", __doc__)
    add = parser.add_argument
    add("--keys", type=int, default=1_000_000, help="key count, a multiple of ten (1000000)")
    add("--value-bytes", type=int, default=10_000, help="size of a value (10000)")
    add("--limit-bytes", type=parse_size, default="1536MiB", help="of each cgroup (1536MiB)")
    add("--lock-seconds", type=float, default=300.0, help="duration of the locks (300)")
    args = parser.parse_args(arguments)
    records = Records(args.keys, args.value_bytes)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory()))
        cgroups = {
            node: stack.enter_context(memory_cgroup(node, args.limit_bytes))
            for node in ("n1", "n2", "n3")
        }
        about = machine_info(folder) | {"keys": args.keys, "value_bytes": args.value_bytes}
        about["limit_bytes"] = args.limit_bytes if all(cgroups.values()) else "none"
        cluster = stack.enter_context(LocalCluster(3, data_dir=folder))
        client = stack.enter_context(Client(cluster.endpoints, timeout_s=_TIMEOUT_S))
        jobs = Jobs(cluster, client, records, cgroups)
        left_bytes = args.keys * args.value_bytes // PARTS
        steps: dict[str, Callable[[], object]] = {
            "load": jobs.load,
            "compactions afterwards": jobs.settle,
            "a lock every 5 s": lambda: jobs.lock(args.lock_seconds),
            "overwrite in random order": jobs.overwrite,
            f"rebuild a node, with {_PUTS_PER_S} puts a second": jobs.rebuild,
            "back up": jobs.back_up,
            "delete and restore a tenth": jobs.restore,
            "scan and check all keys": lambda: records.check(client, PARTS),
            "delete nine tenths": jobs.delete,
            "until 1 GiB plus twice the rest is left": lambda: jobs.wait_for_space(
                (1 << 30) + 2 * left_bytes
            ),
            "scan and check the rest": lambda: records.check(client, 1),
            "scrub the rest": lambda: scrub(cluster.endpoints),
        }
        rows = [jobs.measure(name, job) for name, job in steps.items()]
    write_report(args.name, "Gigabytes on each node", about, markdown_table(_COLUMNS, rows))
