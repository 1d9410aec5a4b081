"""No acknowledged write is erased on real clusters, whichever cluster programs write to.

In each round, mirrors, clusters and commands die and return, and the histories run out. Odd seeds
give `--writable`. Nobody gives `--overwrite` or `--force`. `-s` prints each round.
"""

import asyncio
import os
import sys
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient, KVStoreError, LocalCluster, OutcomeUnknown
from kvstore.datatools.mirror.promotion import load_state
from tests.datatools.mirror.sites import numbered

ROUNDS = int(os.environ.get("KVSTORE_CHAOS_ROUNDS") or 30)
FIRST_SEED = int(os.environ.get("KVSTORE_CHAOS_SEED") or 1)
OLD = numbered(1200, b"old", b"old/")
STEPS = 8
HISTORY_GONE_S = 15

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(900)]


class Round:
    """The clusters A (0) and B (1), and what programs were told."""

    def __init__(self, seed: int, clusters: list[LocalCluster], log: Path) -> None:
        self.random, self.clusters, self.log = Random(seed), clusters, log
        self.clients = [AsyncClient(each.endpoints, timeout_s=10) for each in clusters]
        self.writable = ["--writable"] * (seed % 2)
        self.story = [f"seed {seed}", *self.writable]
        self.processes: list[asyncio.subprocess.Process] = []
        self.acknowledged: list[tuple[bytes, bytes | None]] = []
        self.writes_to_b = 0
        """How many writes B may have taken."""

    async def play(self) -> None:
        random = self.random
        await self.clients[0].put_many(OLD, timeout_s=60)
        steps = [self._restart_mirror, self._lose_site, self._outlast_history] * 2
        steps += [self._restart_mirror, self._promote, self._switch_over, self._mirror_back]
        plan, failover = random.choices(steps, k=STEPS), random.randrange(STEPS)
        writers = [asyncio.create_task(self._write_to_a())]
        try:
            mirror = await self._start("mirror", 0)
            while "following" not in self.log.read_text():
                assert mirror.returncode is None, self.log.read_text()
                await asyncio.sleep(0.1)
            for number, step in enumerate(plan):
                if number == failover:
                    self.story.append("programs write to B")
                    writers.append(asyncio.create_task(self._write_to_b()))
                self.story.append(step.__name__.strip("_"))
                await step()
                await asyncio.sleep(random.uniform(0, 3))
        finally:
            for each in writers:
                each.cancel()
            await asyncio.wait(writers)
        await self._let_a_last_mirror_run()
        await self._check()

    async def close(self) -> None:
        await self._kill_commands()
        for each in self.clients:
            await each.aclose()

    async def _start(self, name: str, at: int) -> asyncio.subprocess.Process:
        words = [name, "--endpoints", self.clusters[at].endpoints]
        if name != "promote":
            words += ["--to", self.clusters[1 - at].endpoints]
        if name == "mirror":
            words += self.writable
        with self.log.open("a") as log:
            line = sys.executable, "-m", "kvstore", *words
            process = await asyncio.create_subprocess_exec(*line, stdout=log, stderr=log)
        self.processes.append(process)
        return process

    async def _kill_commands(self) -> None:
        for each in self.processes:
            with suppress(ProcessLookupError):
                each.kill()
            await each.wait()

    async def _run_or_kill(self, name: str, at: int) -> None:
        process = await self._start(name, at)
        with suppress(TimeoutError):
            await asyncio.wait_for(process.wait(), self.random.choice([2, 4, 60]))
        with suppress(ProcessLookupError):
            process.kill()

    async def _restart_mirror(self) -> None:
        await self._kill_commands()
        await self._start("mirror", 0)
        await asyncio.sleep(3)

    async def _mirror_back(self) -> None:
        await self._start("mirror", 1)

    async def _lose_site(self) -> None:
        cluster = self.random.choice([self.clusters[0], *self.clusters])
        await asyncio.to_thread(cluster.kill, "n1")
        await asyncio.sleep(self.random.uniform(0, 4))
        await asyncio.to_thread(cluster.start, "n1")

    async def _outlast_history(self) -> None:
        await self._kill_commands()
        await asyncio.sleep(HISTORY_GONE_S)
        await self._restart_mirror()

    async def _promote(self) -> None:
        await self._run_or_kill("promote", 1)

    async def _switch_over(self) -> None:
        await self._run_or_kill("switchover", self.random.choice([0, 0, 1]))

    async def _let_a_last_mirror_run(self) -> None:
        await self._kill_commands()
        before, mirror = self.log.read_text().count("following"), await self._start("mirror", 0)
        while mirror.returncode is None and self.log.read_text().count("following") == before:
            await asyncio.sleep(0.1)
        self.story.append(f"the last mirror exits with {mirror.returncode}")
        await self._kill_commands()

    async def _write(self, at: int, key: bytes, value: bytes | None) -> bool:
        kv = self.clients[at]
        self.writes_to_b += at
        try:
            if await (kv.delete(key) if value is None else kv.put(key, value)):
                self.acknowledged.append((key, value))
        except KVStoreError as problem:
            self.writes_to_b -= at and not isinstance(problem, OutcomeUnknown)
            return False
        return True

    async def _write_to_a(self) -> None:
        for number in count():
            await self._write(0, b"a/%d" % number, b"a")
            with suppress(KVStoreError):
                await self.clients[0].put(b"brief/%d" % number, b"a", ttl=2)
            await asyncio.sleep(0.1)

    async def _write_to_b(self) -> None:
        """Adds, changes and deletes keys. A then changes some of the stray keys as well."""
        for number, old in enumerate(OLD):
            await asyncio.sleep(0.3)
            key, value = [(b"b/%d" % number, b"b"), (old, b"b"), (old, None)][number % 3]
            if await self._write(1, key, value) and number % 6 == 1:
                with suppress(KVStoreError):
                    if await load_state(self.clients[1], b""):
                        await self._write(0, key, b"a")

    async def _check(self) -> None:
        a, b = [{key: value async for key, value in each.scan()} for each in self.clients]
        said = self.log.read_text()
        lost = [(k, value) for k, value in self.acknowledged if value not in (a.get(k), b.get(k))]
        self.story.append(f"{len(self.acknowledged)} writes, up to {self.writes_to_b} to B")
        assert not lost, said
        assert "Traceback" not in said, said
        may_stop = self.writes_to_b and self.writable
        assert may_stop or "so the mirror has stopped" not in said, said


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + ROUNDS))
def test_every_acknowledged_write_stays_in_one_of_the_clusters(seed: int, tmp_path: Path) -> None:
    async def play(clusters: list[LocalCluster]) -> None:
        one = Round(seed, clusters, tmp_path / "commands.log")
        try:
            await one.play()
        finally:
            await one.close()
            print(*one.story, sep=", ")  # noqa: T201 - for people

    settings = {"history_s": 3}
    with (
        LocalCluster(1, partitions=2, settings=settings) as a,
        LocalCluster(1, partitions=3, settings=settings) as b,
    ):
        asyncio.run(play([a, b]))
