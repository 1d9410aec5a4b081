"""Runs the commands and a continuous backup against simulated clusters, in virtual time."""

import asyncio
import os
import re
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from itertools import islice
from pathlib import Path

from kvstore.cli.backups import backup_jobs, restore_jobs, restore_source
from kvstore.cli.history import source as history_source
from kvstore.cli.options import Options
from kvstore.client.admin import backup as backup_client
from kvstore.client.admin.recovery.steps import ClusterRecovery
from kvstore.client.snapshot.snapshot import AsyncSnapshot
from kvstore.client.values import value_of
from kvstore.codec.backup import SectionStart, SectionVerifier, encode_rows
from kvstore.codec.record import encode_record, with_time_left
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.recorder import Recorder, Schedule
from kvstore.datatools.archive.retention import Ages
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.timeline import Period, Timeline
from kvstore.datatools.archive.users import UsersWriter
from kvstore.datatools.files import importer
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from tests.conftest import Command, Finished
from tests.datatools.mirror.sites import Process, Sites, crash, start, two_sites


class Killed(BaseException):
    """The process of a command has got SIGKILL."""


class World:
    """The cluster A, its continuous backup, and the cluster B. `--endpoints b` selects B."""

    def __init__(self, sites: Sites, command: Command, folder: Path) -> None:
        self.sites, self.folder, self._command = sites, folder, command
        self.archive = folder / "archive"
        self.backup: Process | None = None
        self.log: list[str] = []
        self.calls = 0
        """How many calls the latest command has sent."""
        self._process: Process | None = None
        self._stop_at = None

    def now_ms(self) -> int:
        return self.sites.kv.wall_ms()

    def call(self, work, site="a"):
        """Runs `work` with a new client, which knows nothing of an earlier state of the cluster."""
        process = self.sites.process()
        try:
            return self.sites.result(process.start(work(getattr(process, site))))
        finally:
            process.end_process()

    def contents(self, site="a") -> dict[bytes, bytes]:
        async def scan(kv):
            return {key: value async for key, value in kv.scan()}

        return self.call(scan, site)

    # --- the cluster A

    def copy_volumes(self):
        return {n: (n.files.copy(), n.engine.after_crash()) for n in self.sites.a.machines.values()}

    def roll_back(self, volumes) -> None:
        crash(self.sites.a)
        self.sites.wait(0.5)  # no message of the old processes reaches the new ones
        for node, (files, engine) in volumes.items():
            node.files, node.engine = files.copy(), engine.after_crash()
        start(self.sites.a)

    def recover(self) -> None:
        """Runs `kvstore recover --rolled-back`."""

        async def recover(kv):
            recovery = ClusterRecovery(
                kv._core, (), lambda: 1000 * self.now_ms(), is_rolled_back=True
            )
            frozen = await recovery.freeze(await recovery.survey(), self.log.append)
            await recovery.thaw(frozen, recovery.plan(frozen), self.log.append, keep_tokens=False)

        self.call(recover)

    # --- the continuous backup

    def start_backup(self, interval_s=1.0, keep_s=7 * 86_400.0) -> None:
        async def record():
            write_base = partial(backup_jobs.write_backup, with_clocks=True)
            schedule = Schedule(interval_s, keep_s)
            await Recorder(process.a, self._store, schedule, write_base, self.log.append).run()

        self._store = DirectoryStore(self.archive)
        self.backup = process = self.sites.process()
        process.task = process.start(record())

    def stop_backup(self, *, kill=False) -> None:
        if not kill:
            self.backup.task.cancel()
            self.sites.until(self.backup.task.done)
        self.backup.end_process()
        self._store.close()
        self.backup = None

    def await_backup(self) -> None:
        """Waits until the backup can restore the present."""
        since_ms = self.now_ms()
        for _ in range(120):
            self.sites.wait(0.5)
            assert not self.backup.task.done(), self.backup.task.result()
            if any(each.end_ms > since_ms for each in self.periods()):
                return
        raise AssertionError(f"the backup makes no progress: {self.log}")

    def periods(self) -> list[Period]:
        return [e for e in Timeline(DirectoryStore(self.archive)).spans() if isinstance(e, Period)]

    # --- commands

    def run(self, *words: object) -> Finished:
        self.calls = 0
        return self._command(*map(str, words))

    def run_suggested(self, text: str, number: int = 0) -> Finished:
        """Runs one of the commands with which the lines of `text` end."""
        return self.run(*shlex.split(re.findall(r"(?m)^kvstore: .*: kvstore (.*)$", text)[number]))

    def interrupt(self, words, call: int, *, kill: bool) -> None:
        """Runs a command until it has sent `call` calls, and then sends SIGKILL or Ctrl-C."""
        self._stop_at = call, kill
        with suppress(Killed):
            self.run(*words)
        self._stop_at = None

    def _run_work(self, options: Options, work):
        self._process = process = self.sites.process()
        task = process.start(work(process.b if options.endpoints == "b" else process.a))
        call, kill = self._stop_at or (1 << 62, False)
        try:
            self.sites.until(lambda: task.done() or self.calls >= call)
            if task.done():
                return task.result()
            self._stop_at = None
            if kill:
                self.sites.wait(0.0002)  # the call is on its way
                raise Killed
            task.cancel()
            self.sites.until(task.done)
            with suppress(asyncio.CancelledError):
                return task.result()
            raise KeyboardInterrupt
        finally:
            process.end_process()

    def _count_call(self) -> None:
        self.calls += self._process is not None and asyncio.get_running_loop() is self._process.loop


async def _partition_events(core, partition, _timeout_s, views):
    """Stands in for the stream of a backup, which needs a real connection."""
    rows = {
        key: encode_record(r.value, r.version, r.create_revision, r.mod_revision, r.expiry_ms)
        async for key, r in AsyncSnapshot(core, b"", value_of, None, views).scan_records()
        if partition_for(key, len(views.nodes)) == partition
    }
    records = [with_time_left(each, views.clocks_ms[partition]) for each in rows.values()]
    tally = SectionVerifier(partition, len(views.nodes))
    tally.add(chunk := encode_rows(list(rows), records))
    yield SectionStart(partition, 1, 1, views.revisions[partition])
    yield chunk
    yield tally.end()


class _FewRows:
    """Stands in for the thread that reads ahead of a restore."""

    def __init__(self, rows) -> None:
        self._rows = rows

    async def take(self):
        return list(islice(self._rows, 4))


@contextmanager
def simulated_world(command, monkeypatch, folder, seed=1, nodes=1, **a) -> Iterator[World]:
    """Yields a world whose cluster A has the settings `a`."""

    def counting(channel, *arguments, **options):
        world._count_call()
        return call_path(channel, *arguments, **options)

    call_path = SimulatedChannel.call_path
    with two_sites(seed, nodes, a, {"partitions": 2}) as sites, monkeypatch.context() as patch:
        world = World(sites, command, folder)
        patch.setattr(time, "time", lambda: world.now_ms() / 1000)
        patch.setattr(time, "time_ns", lambda: world.now_ms() * 1_000_000)
        patch.setattr(time, "monotonic", lambda: sites.kernel.now_ns / 1e9)
        for timed in (Ages, UsersWriter):
            patch.setattr(timed.__init__, "__defaults__", (time.monotonic,))
        patch.setattr(os, "fsync", lambda _file: None)
        patch.setattr(Options, "run", lambda *arguments: world._run_work(*arguments))  # noqa: PLW0108 - a method
        patch.setattr(Options, "find_endpoints", lambda _self: "a")
        patch.setattr(history_source, "_wait", lambda *_arguments: world.await_backup() or True)
        patch.setattr(history_source, "is_refused_locally", lambda _endpoint: False)
        patch.setattr(SimulatedChannel, "call_path", counting)
        patch.setattr(backup_client, "partition_events", _partition_events)
        patch.setattr(importer, "_ReadAhead", _FewRows)
        for module in (backup_jobs, restore_jobs, restore_source):  # a killed task never ends
            patch.setattr(module, "abort_on_sigterm", nullcontext)
        try:
            yield world
        finally:
            if world.backup is not None:
                world.stop_backup(kill=True)
