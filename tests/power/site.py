"""A cluster and its continuous backup, on machines that lose power at chosen moments."""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random
from threading import Event

from kvstore import Client, KVStoreError, LocalCluster
from kvstore.local.health import HealthProbe
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.local.processes import ProcessState, send_signal, spawn, state_of, wait_until
from kvstore.proof.chaos.power import ImageDisk, cut_power
from kvstore.server.commitlog.file_names import segment_name
from tests.support.waiting import block_until

KVSTORE = [sys.executable, "-m", "kvstore"]
SETTINGS = [
    *("--commit-log-segment-bytes=8MiB", "--disk-reserve-bytes=16MiB"),
    *("--commit-log-lagging-segments=1", "--election-timeout-ms=400-800"),
]
WAIT_S = 180


class Machine:
    """A disk, and a command that is started again unchanged after each cut."""

    def __init__(self, disk: ImageDisk, address: str = "") -> None:
        self.disk, self.address = disk, address
        self.data, self.log = disk.folder / "data", disk.folder.with_suffix(".log")
        self.words: list[str] = []

    def start(self) -> None:
        self.process = spawn([*KVSTORE, *self.words], os.environ, self.log)

    def kill(self) -> None:
        send_signal(self.process, signal.SIGKILL)
        assert wait_until(self.process, ProcessState.DOWN, WAIT_S)

    def check(self) -> None:
        said = self.log.read_text()
        assert state_of(self.process) is not ProcessState.DOWN, said[-2000:]
        assert "are damaged" not in said, said[-2000:]

    def files(self, pattern: str) -> set[Path]:
        return set(self.data.glob(pattern))

    def has_joined(self) -> bool:
        return any('"members": {' in each.read_text() for each in self.files("IDENTITY"))


class Site:
    """Each `cut_…` method cuts the power under load, and checks what the machines then have."""

    def __init__(
        self, folder: Path, file_system: str, nodes: int, seed: int, cleanup: ExitStack
    ) -> None:
        self._folder, self._file_system, self._cleanup = folder, file_system, cleanup
        self._random = Random(seed)
        self._numbers = count()
        self.cuts: Counter[str] = Counter()
        self.acknowledged: set[bytes] = set()
        *addresses, self._spare = (f"{HOST}:{port}" for port in free_ports(HOST, nodes + 1))
        self._endpoints = ",".join(addresses)
        initial = ",".join(f"n{number}={each}" for number, each in enumerate(addresses, 1))
        self.nodes: list[Machine] = []
        self._backups: list[Machine] = []
        for address in addresses:
            self._add_node(
                address, f"--initial-nodes={initial}", "--partitions=4", f"--replicas={nodes}"
            )

    def cut_while_founding(self) -> None:
        pattern = self._random.choice(["IDENTITY*", "log", "log/*", "engine/*", "engine/CURRENT"])
        self._cut("founding", self.nodes, lambda: self.nodes[0].files(pattern))
        self.check()

    def cut_during_writes(self) -> None:
        enough = len(self.acknowledged) + self._random.randint(5, 40)
        with self._load():
            self._cut("writes", self._victims(), lambda: len(self.acknowledged) > enough)
        self.check()

    def cut_during_flush_and_start(self) -> None:
        victims = self._victims()
        with self._load(is_heavy=True):
            self._cut("flush", victims, _new_files(victims[0], "engine/*.sst"), within_s=0.03)
        self._cut("start", victims, _new_files(victims[0], "engine/MANIFEST-*"))
        self.check()

    def cut_during_backup(self) -> None:
        if not self._backups:
            backup = self._new_machine("backup")
            backup.words = [
                "backup",
                "--continuous",
                str(backup.data),
                "--interval=1s",
                "--keep=5s",
            ]
            backup.words += ["--compress", f"--endpoints={self._endpoints}", f"--timeout={WAIT_S}"]
            self._start(backup, self._backups)
        (backup,) = self._backups
        pattern = self._random.choice(["partial/*", "increments/*/*"])
        with self._load():
            self._cut("backup", [backup, *self._victims()], _new_files(backup, pattern))
        self.check()

    def cut_during_rejoin(self) -> None:
        """A node loses its data. Its power fails as it rejoins, and as it installs a snapshot."""
        self._compact_logs()
        node = self._random.choice(self.nodes)
        node.kill()
        shutil.rmtree(node.data)
        node.words.append("--rejoin")
        node.start()
        self._cut_newcomer(node)

    def cut_during_join(self) -> None:
        self._compact_logs()
        self._cut_newcomer(self._add_node(self._spare, f"--join={self._endpoints}"))

    def check(self) -> None:
        """Every node serves, and the cluster has every acknowledged write."""
        for node in self.nodes:
            block_until(
                lambda node=node: self._is_serving(node), f"{node.log} serves", within_s=WAIT_S
            )
        self._check_keys(self._endpoints)

    def check_backup(self) -> None:
        """The archive catches up. After one more cut, it restores every acknowledged write."""
        (backup,) = self._backups
        has_caught_up = _new_files(backup, "increments/*/*", 3)
        expected = set(self.acknowledged)
        with self._load():
            self._await(has_caught_up)
        cut_power([backup.disk], [self._backups.pop().process])
        with LocalCluster(1, partitions=1) as restored:
            words = ["restore", str(backup.data), f"--endpoints={restored.endpoints}"]
            subprocess.run([*KVSTORE, *words], check=True)
            self._check_keys(restored.endpoints, expected)

    def _check_keys(self, endpoints: str, expected: set[bytes] | None = None) -> None:
        with Client(endpoints, timeout_s=WAIT_S) as client:
            found = {key for key, value in client.scan(prefix=b"key/") if value == key}
        assert not (expected or self.acknowledged) - found

    def _is_serving(self, node: Machine) -> bool:
        node.check()
        probe = HealthProbe(None)
        return probe.is_serving(node.address)

    def _compact_logs(self) -> None:
        """Writes until all current segments are released, so that a newcomer needs snapshots."""
        segments = [
            each
            for node in self.nodes
            for each in node.files(f"log/*{Path(segment_name(1)).suffix}")
        ]
        assert segments
        with self._load(is_heavy=True):
            self._await(lambda: not any(map(Path.exists, segments)))

    def _cut_newcomer(self, node: Machine) -> None:
        with self._load():
            self._cut("join", [node], node.has_joined, within_s=0.001)
            # An empty node flushes for the map, and then for each snapshot that it installs.
            self._cut("snapshot", [node], _new_files(node, "engine/*.sst", 2))
        self.check()

    def _victims(self) -> list[Machine]:
        return self._random.sample(self.nodes, self._random.choice([1, len(self.nodes)]))

    def _cut(
        self,
        moment: str,
        victims: list[Machine],
        is_due: Callable[[], object],
        within_s: float = 0.005,
    ) -> None:
        self._await(is_due)
        time.sleep(within_s * self._random.random() ** 2)
        cut_power([each.disk for each in victims], [each.process for each in victims])
        self.cuts[moment] += 1
        for each in victims:
            each.start()

    def _await(self, is_due: Callable[[], object]) -> None:
        deadline_s = time.monotonic() + WAIT_S
        for poll in count():
            with suppress(FileNotFoundError):
                if is_due():
                    return
            time.sleep(0.001)
            if poll % 500 == 0:
                assert time.monotonic() < deadline_s, "the moment did not come"
                for machine in (*self.nodes, *self._backups):
                    machine.check()

    @contextmanager
    def _load(self, *, is_heavy: bool = False) -> Iterator[None]:
        stop = Event()

        def write() -> None:
            with Client(self._endpoints, timeout_s=0.3) as client:
                while not stop.wait(0.005):
                    number = next(self._numbers)
                    key = b"key/%d" % number
                    with suppress(KVStoreError):
                        if is_heavy:
                            client.put(b"bulk/%d" % (number % 8), bytes(400_000))
                        client.put(key, key)
                        self.acknowledged.add(key)

        with ThreadPoolExecutor(1) as pool:
            writing = pool.submit(write)
            try:
                yield
            finally:
                stop.set()
            writing.result()

    def _add_node(self, address: str, *flags: str) -> Machine:
        name = f"n{len(self.nodes) + 1}"
        node = self._new_machine(name, address)
        node.words = [
            "serve",
            f"--node-id={name}",
            f"--listen={address}",
            f"--data-dir={node.data}",
        ]
        node.words += [*SETTINGS, *flags]
        self._start(node, self.nodes)
        return node

    def _new_machine(self, name: str, address: str = "") -> Machine:
        disk = ImageDisk(self._folder / name, self._file_system)
        return Machine(self._cleanup.enter_context(closing(disk)), address)

    def _start(self, machine: Machine, among: list[Machine]) -> None:
        machine.start()
        self._cleanup.callback(machine.kill)
        among.append(machine)


def _new_files(machine: Machine, pattern: str, least: int = 1) -> Callable[[], bool]:
    """Returns a condition that holds once it has seen `least` files that do not exist now."""
    before, seen = machine.files(pattern), set()

    def condition() -> bool:
        seen.update(machine.files(pattern) - before)
        return len(seen) >= least

    return condition
