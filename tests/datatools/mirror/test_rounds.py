"""Two commands at once keep the promises of the model (model.py) on real clusters with users.

In each round, a program writes while the commands and a leader are paused or killed. The round's
seed chooses the commands, the faults and their delays. `-s` prints each round.
"""

import asyncio
import os
import signal
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient, KVStoreError, LocalCluster
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.read_only import lift_read_only, read_only_prefixes
from kvstore.datatools.mirror.ownership import DECIDING, Role
from kvstore.datatools.mirror.promotion import load_state
from kvstore.security import access
from tests.datatools.mirror.sites import numbered

ROUNDS = int(os.environ.get("KVSTORE_CHAOS_ROUNDS") or 50)
FIRST_SEED = int(os.environ.get("KVSTORE_CHAOS_SEED") or 1)
KEYS = 500
OWNERS = ("switchover", "switchover", "restore")
ALL = (*OWNERS, "force", "force", "mirror")

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(120 * (ROUNDS + 1))]


@dataclass
class Site:
    cluster: LocalCluster
    kv: AsyncClient
    token_file: Path

    def options(self, *, is_target: bool = False) -> list[object]:
        nodes, flag = ("--to", "--to-") if is_target else ("--endpoints", "--")
        login = f"{flag}tls-ca", self.cluster.tls.ca, f"{flag}token-file", self.token_file
        return [nodes, self.cluster.endpoints, *login]


@asynccontextmanager
async def site_with_user(token_file: Path, partitions: int) -> AsyncIterator[Site]:
    cluster = LocalCluster(3, partitions=partitions, secure=True)
    try:
        await asyncio.to_thread(cluster.up)
        async with AsyncClient(cluster.endpoints, tls=cluster.tls, timeout_s=60) as kv:
            users = UserManager(kv)
            await users.set_role(access.Role("all", read=(b"",), write=(b"",)))
            await users.add("operator")
            await users.grant("operator", "all")
            await asyncio.to_thread(token_file.write_text, await users.new_token("operator"))
            yield Site(cluster, kv, token_file)
    finally:
        await asyncio.to_thread(cluster.down, delete_data=True)


class Run:
    """The process of one command."""

    def __init__(self, name: str, process: asyncio.subprocess.Process) -> None:
        self.name, self.process, self.began_s = name, process, time.monotonic()
        self.ended_s, self.said = float("inf"), ""
        self.task = asyncio.create_task(self._wait())

    async def _wait(self) -> None:
        self.said = (await self.process.communicate())[0].decode()
        self.ended_s = time.monotonic()

    @property
    def code(self) -> int | None:
        return self.process.returncode

    def send(self, number: signal.Signals) -> None:
        if self.code is None:
            with suppress(ProcessLookupError):
                os.kill(self.process.pid, number)

    async def end(self) -> None:
        """Waits for the command. A mirror runs until it is stopped."""
        if self.name == "mirror":
            await asyncio.wait([self.task], timeout=3)
            self.send(signal.SIGKILL)
        await self.task


class Round:
    """The commands of one seed, on a prefix of their own."""

    def __init__(self, seed: int, sites: list[Site], backup: Path) -> None:
        self.random, self.prefix, self.backup = Random(seed), prefix_of(seed), backup
        self.source, self.target = self.random.sample(sites, 2)
        self.runs: list[Run] = []
        self.story = [f"seed {seed}"]
        self.writes: dict[bytes, tuple[Site, float, float]] = {}
        """Each acknowledged write, with its cluster and the times of its request and response."""
        self._numbers = count()

    async def play(self) -> None:
        await self._prepare()
        writer = asyncio.create_task(self._keep_writing())
        try:
            await self._run_two_commands()
        finally:
            writer.cancel()
            await asyncio.wait([writer])
        await self._end_any_read_only_state()
        await self._check_primaries()

    async def clean_up(self) -> None:
        for run in self.runs:
            run.send(signal.SIGKILL)
            await run.task
        codes = (f"{run.name}: {run.code}" for run in self.runs)
        print(", ".join(self.story), *codes, sep="; ")  # noqa: T201 - for people
        for site in (self.source, self.target):
            await lift_read_only(site.kv, self.prefix)
            await site.kv.delete_range(prefix=self.prefix)

    async def _start(self, name: str) -> Run:
        to_target = self.target.options(is_target=True)
        words = {
            "switchover": ["switchover", *to_target, "--accept-old-fences"],
            "mirror": ["mirror", *to_target, "--writable"],
            "force": ["promote", "--force", "--accept-old-fences"],
            "restore": ["restore", self.backup, "--replace", "--yes"],
        }[name]
        self.runs.append(await start(name, self.source, *words, "--prefix", self.prefix.decode()))
        return self.runs[-1]

    async def _prepare(self) -> None:
        """Gives the source keys that differ from the backup's. The target may be its old source."""
        has_switched = self.random.random() < 0.3
        await self.source.kv.put_many(numbered(KEYS, b"bad", self.prefix + b"data/"))
        if has_switched:
            self.story.append("after a switchover")
            await (run := await self._start("switchover")).end()
            assert run.code == 0, run.said
            self.source, self.target, self.runs = self.target, self.source, []

    async def _run_two_commands(self) -> None:
        random, stop, kill, go_on = self.random, signal.SIGSTOP, signal.SIGKILL, signal.SIGCONT
        names = random.choice(OWNERS), random.choice(ALL)
        signals = (
            random.choice([stop, stop, kill, go_on]),
            random.choice([stop, kill, go_on, go_on]),
        )
        delays_s = random.uniform(0, 0.6) ** 2, random.uniform(0.5, 2), random.uniform(0, 1.5)
        victim = random.choice([self.source, self.target]), random.choice(["kill", "pause"])
        is_early = random.random() < 0.25
        self.story += [each.name for each in signals]

        first = await self._start(names[0])
        while first.code is None and not await self._has_begun(is_early=is_early):
            await asyncio.sleep(0.005)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._disturb_leader(*victim, delays_s[2]))
            await asyncio.sleep(delays_s[0])
            first.send(signals[0])
            second = await self._start(names[1])
            await asyncio.wait([second.task], timeout=delays_s[1])
            second.send(signals[1])
            for run in (first, second) if signals[1] == stop else (second, first):
                run.send(go_on)
                await run.end()
                await self._check_handover(run)
                await self._write(self.source)

    async def _has_begun(self, *, is_early: bool) -> bool:
        state = await load_state(self.target.kv, self.prefix)
        if is_early and state is not None and state.is_switching:
            return True
        return bool(await read_only_prefixes(self.source.kv))

    async def _disturb_leader(self, site: Site, how: str, delay_s: float) -> None:
        cluster, leader = site.cluster, (await site.kv.status()).partitions[DECIDING].leader
        if leader is not None:
            self.story.append(f"{how} a leader")
            await asyncio.sleep(delay_s)
            await asyncio.to_thread(getattr(cluster, how), leader)
            await asyncio.sleep(2)
            await asyncio.to_thread(cluster.start if how == "kill" else cluster.resume, leader)

    async def _write(self, site: Site) -> bool:
        key, began_s = b"%border/%d" % (self.prefix, next(self._numbers)), time.monotonic()
        with suppress(KVStoreError):
            await site.kv.put(key, b"paid")
            self.writes[key] = site, began_s, time.monotonic()
        return key in self.writes

    async def _keep_writing(self) -> None:
        while True:
            await self._write(self.source)
            await asyncio.sleep(0.02)

    async def _end_any_read_only_state(self) -> None:
        """Repeats the command that the source's refusals name, which must succeed."""
        entries = await read_only_prefixes(self.source.kv)
        state = await load_state(self.source.kv, self.prefix)
        is_forcing = state is not None and state.is_promoting
        if is_forcing or any("is lifting that" in each.reason for each in entries):
            name = "force"
        elif any(map(Role.RESTORE.is_in, entries)):
            name = "restore"
        elif entries:
            name = "switchover"
        else:
            return
        await (run := await self._start(name)).end()
        assert run.code == 0, self._transcript()
        await self._check_handover(run)

    async def _check_handover(self, run: Run) -> None:
        if run.name == "switchover" and run.code == 0:
            forced_s = [each.began_s for each in self.runs if each.name == "force"]
            before_s = min(forced_s) if self._has_force_said("may be live") else run.ended_s
            await self._check_keys(
                self.target, [k for k, w in self.writes.items() if w[2] < before_s]
            )
            assert await self._write(self.target), self._transcript()

    async def _check_primaries(self) -> None:
        source, target = self.source, self.target
        if await read_only_prefixes(source.kv):
            assert not await self._write(source), self._transcript()
            assert await self._write(target), self._transcript()
            await self._check_keys(target, list(self.writes))
            return
        assert await self._write(source), self._transcript()
        await self._check_keys(source, [key for key, w in self.writes.items() if w[0] is source])
        if await target.kv.count(prefix=self.prefix) and not await load_state(
            target.kv, self.prefix
        ):
            assert self._has_force_said("may be live"), self._transcript()
            await self._check_keys(
                target, [key for key, w in self.writes.items() if w[0] is target]
            )

    async def _check_keys(self, site: Site, written: list[bytes]) -> None:
        found = {key: value async for key, value in site.kv.scan(prefix=self.prefix)}
        lost = [key for key in written if key not in found and not self._may_be_undone(key)]
        assert not lost, self._transcript()
        data = [value for key, value in found.items() if key.startswith(self.prefix + b"data/")]
        assert len(data) == KEYS, self._transcript()
        is_overruled = self._has_force_said("may be half restored")
        assert len(set(data)) == 1 or is_overruled, self._transcript()

    def _may_be_undone(self, key: bytes) -> bool:
        """A restore deletes the source's writes until it ends, or `--force` has made it fail."""
        site, began_s, _ended_s = self.writes[key]
        forced_s = [run.ended_s for run in self.runs if run.name == "force" and run.code == 0]
        return site is self.source and any(
            began_s < min([run.ended_s, *(forced_s if (run.code or 0) > 0 else ())])
            for run in self.runs
            if run.name == "restore"
        )

    def _has_force_said(self, words: str) -> bool:
        return any(words in run.said for run in self.runs if run.name == "force")

    def _transcript(self) -> str:
        return "".join(f"\n{run.name} exited with {run.code}:\n{run.said}" for run in self.runs)


def prefix_of(seed: int) -> bytes:
    return b"round%d/" % seed


async def start(name: str, site: Site, *words: object) -> Run:
    line = map(str, (sys.executable, "-m", "kvstore", *words, *site.options()))
    pipe, merged = asyncio.subprocess.PIPE, asyncio.subprocess.STDOUT
    return Run(name, await asyncio.create_subprocess_exec(*line, stdout=pipe, stderr=merged))


async def test_two_commands_at_once_keep_their_promises(tmp_path: Path) -> None:
    seeds, backup = range(FIRST_SEED, FIRST_SEED + ROUNDS), tmp_path / "good.backup"
    async with AsyncExitStack() as stack:
        sites = [
            await stack.enter_async_context(site_with_user(tmp_path / f"{size}.token", size))
            for size in (2, 4)
        ]
        for seed in seeds:
            await sites[0].kv.put_many(numbered(KEYS, b"good", prefix_of(seed) + b"data/"))
        await (run := await start("backup", sites[0], "backup", backup)).end()
        assert run.code == 0, run.said
        await sites[0].kv.delete_range(prefix="round")
        for seed in seeds:
            one = Round(seed, sites, backup)
            try:
                await one.play()
            finally:
                await one.clean_up()
