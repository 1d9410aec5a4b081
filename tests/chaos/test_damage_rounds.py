"""File damage on real nodes under load causes no wrong read and loses no acknowledged
write.

Each round damages one file of a killed or running node. The damage must be harmless, or be detected
and repaired automatically: in the end all nodes vote, a scrub finds the replicas equal, and every
acknowledged write is read back. Files have their minimum size, so that log segments and tables are
replaced often.

`KVSTORE_CHAOS_SEED` reproduces a run's choices, and `KVSTORE_CHAOS_ROUNDS` sets the number of
rounds.
"""

import asyncio
import os
import shutil
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import StrEnum, unique
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

import pytest

from kvstore import AsyncClient, LocalCluster, Unavailable
from kvstore.client.admin.scrub import ScrubVerdict
from kvstore.local.processes import ProcessState
from tests.support.agreement import scrubbed, wait_until_all_agree, wait_until_all_vote
from tests.support.damage import DamageKind, DamageTarget, damage, files_by_target, last_batch
from tests.support.registers import Workload

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(7200)]

ROUNDS = int(os.environ.get("KVSTORE_CHAOS_ROUNDS", "200"))
REGISTERS = 24
VALUE_BYTES = 16_384
FILLERS = 96
FILLER_BYTES = 64 << 10
SETTINGS = {
    "commit_log_segment_bytes": 8 << 20,
    "commit_log_kept_segments": 1,
    "commit_log_lagging_segments": 2,
    "disk_reserve_bytes": 64 << 20,
    "rebuilds_max": 1000,
}
PARTITIONS = 4
STARTS_MAX: Final = 4
"""How often a supervisor starts a node that keeps exiting."""
WEIGHTS: Final = {
    DamageTarget.OLD_SEGMENT: 4,
    DamageTarget.LAST_SEGMENT: 4,
    DamageTarget.LOG_END: 4,
    DamageTarget.TABLE: 5,
    DamageTarget.MANIFEST: 2,
    DamageTarget.CURRENT: 2,
    DamageTarget.IDENTITY: 2,
}


@unique
class Outcome(StrEnum):
    """The outcome of damaging a file."""

    REBUILT = "rebuilt"
    HARMLESS = "harmless"
    CUT = "never acknowledged"
    """The tail of the log was lost, but it had not been acknowledged."""
    REFUSED = "refused"
    """The node does not start without help."""


@dataclass
class Campaign:
    """Runs rounds of damage on one cluster, and counts their outcomes."""

    cluster: LocalCluster
    client: AsyncClient
    load: Workload
    random: Random
    counts: Counter[tuple[DamageTarget, DamageKind, Outcome]] = field(default_factory=Counter)
    refusals: list[str] = field(default_factory=list)
    duration_s: list[float] = field(default_factory=list)
    noticed_by: Counter[str] = field(default_factory=Counter)
    _fillers: dict[bytes, bytes] = field(default_factory=dict)

    async def fill(self, count: int) -> None:
        """Overwrites `count` of the large values."""
        numbers = self.random.sample(range(FILLERS), count)
        values = {
            b"filler/%03d" % number: self.random.randbytes(FILLER_BYTES) for number in numbers
        }
        await asyncio.gather(
            *(self.client.put(key, value, timeout_s=30.0) for key, value in values.items())
        )
        self._fillers |= values

    async def round(self) -> None:
        """Damages one file of one node, and waits until the cluster has recovered."""
        began_s = time.monotonic()
        random = self.random
        await self.load.wait_for_acks(random.randrange(1, 8) * REGISTERS)
        await self.fill(8)
        node = random.choice(self.cluster.node_ids)
        before = await self._replica_of(node)
        log_before = len(self.cluster.logs(node))
        is_running = random.random() < 0.4
        if is_running:
            place, kind, what = await self._damage_running(node)
        else:
            place, kind, what = await self._damage_stopped(node)
        is_refused = not await self._start(node, what)
        await wait_until_all_agree(self.client, self.cluster.addresses)
        await self.load.wait_for_acks(REGISTERS)
        await self.verify()
        log = self.cluster.logs(node)[log_before:]
        outcome = Outcome.HARMLESS
        if is_refused:
            outcome = Outcome.REFUSED
        elif await self._replica_of(node) != before:
            outcome = Outcome.REBUILT
        elif "torn end of the commit log cut" in log:
            outcome = Outcome.CUT
            if place is DamageTarget.LOG_END:
                raise AssertionError(f"{node} lost what it had acknowledged: {what}\n{log}")
        self.counts[place, kind, outcome] += 1
        took_s = time.monotonic() - began_s
        self.duration_s.append(took_s)
        state = "running" if is_running else "stopped"
        print(f"{took_s:5.1f} s  {node} {state:7}  {place}: {what}: {outcome}", flush=True)

    async def verify(self) -> None:
        """Asserts that every acknowledged write can be read."""
        await self.load.verify()
        keys = list(self._fillers)
        values = await asyncio.gather(*(self.client.get(key, timeout_s=30.0) for key in keys))
        for key, value in zip(keys, values, strict=True):
            assert value == self._fillers[key], f"{key!r} is not what was written"

    def _choose(
        self, node: str, but: tuple[DamageTarget, ...] = ()
    ) -> tuple[DamageTarget, DamageKind, Path]:
        there = files_by_target(self._data(node))
        choice = [place for place in there if place not in but]
        weights = [WEIGHTS.get(place, 1) for place in choice]
        (place,) = self.random.choices(choice, weights)
        kinds = [
            kind
            for kind in DamageKind
            if place is not DamageTarget.LOG_END or kind is not DamageKind.DELETED
        ]
        return place, self.random.choice(kinds), self.random.choice(there[place])

    async def _damage_stopped(self, node: str) -> tuple[DamageTarget, DamageKind, str]:
        place, kind, _path = self._choose(node)
        if place is DamageTarget.LOG_END:
            # After the pause, the whole log is acknowledged.
            await self.load.pause()
            await asyncio.sleep(0.3)
        self.cluster.kill(node)
        self.load.resume()
        there = files_by_target(self._data(node))
        path = self.random.choice(there.get(place, there[DamageTarget.LAST_SEGMENT]))
        within = None
        if place in (DamageTarget.LOG_END, DamageTarget.LAST_SEGMENT):
            _batch, begins, ends = last_batch(self._data(node))
            within = (begins if place is DamageTarget.LOG_END else 0, ends)
        return place, kind, damage(path, kind, self.random, within)

    async def _damage_running(self, node: str) -> tuple[DamageTarget, DamageKind, str]:
        """Damages a running node. A scrub and a restart look for damage that it has not noticed."""
        place, kind, path = self._choose(node, but=(DamageTarget.LOG_END,))
        try:
            what = damage(path, kind, self.random)
        except FileNotFoundError:  # the node has just deleted it
            what = f"{path.name} was gone"
        await self.load.wait_for_acks(2 * REGISTERS)
        if place in (DamageTarget.TABLE, DamageTarget.OLD_SEGMENT):
            verdicts = {each.verdict for each in await scrubbed(self.client, timeout_s=5.0)}
            if ScrubVerdict.DIVERGED in verdicts:
                self.noticed_by["scrub of a running node"] += 1
        if self._state(node) is not ProcessState.DOWN:
            self.cluster.kill(node)
        return place, kind, what

    async def _start(self, node: str, what: str) -> bool:
        """Starts the node, and restarts it if it exits, as a supervisor does.

        If it refuses to start, wipes it and lets it rejoin, as an operator would. Returns whether
        it started without that help.
        """
        for _ in range(STARTS_MAX):
            try:
                await asyncio.to_thread(self.cluster.start, node)
            except Unavailable as problem:
                if "exit code 70" in str(problem):
                    continue
                if "exit code 2" not in str(problem):
                    raise
                self.refusals.append(f"{what}: {problem}")
                print(self.refusals[-1], flush=True)
                shutil.rmtree(self._data(node))
                await asyncio.to_thread(lambda: self.cluster.start(node, rejoin=True))
                return False
            else:
                return True
        raise AssertionError(f"{node} does not stay up:\n{self.cluster.logs(node, lines=20)}")

    def _data(self, node: str) -> Path:
        return self.cluster.data_dir / node / "data"

    def _state(self, node: str) -> ProcessState:
        return next(each.state for each in self.cluster.status() if each.node_id == node)

    async def _replica_of(self, node: str) -> int:
        status = await self.client.status()
        return next(each.replica for each in status.nodes if each.node_id == node)

    def table(self) -> Iterator[str]:
        """Yields the lines of a table that counts the outcomes by file and kind of damage."""
        outcomes = list(Outcome)
        yield f"{'file':22} {'damage':16}" + "".join(f"{outcome:>20}" for outcome in outcomes)
        for place in DamageTarget:
            for kind in DamageKind:
                row = [self.counts[place, kind, outcome] for outcome in outcomes]
                if any(row):
                    yield f"{place:22} {kind:16}" + "".join(f"{count:20}" for count in row)
        total = [sum(n for (_, _, o), n in self.counts.items() if o is each) for each in outcomes]
        yield f"{'all':39}" + "".join(f"{count:20}" for count in total)


def make_random() -> Random:
    seed = int(os.environ.get("KVSTORE_CHAOS_SEED", time.time_ns()))
    print(f"\nKVSTORE_CHAOS_SEED={seed} KVSTORE_CHAOS_ROUNDS={ROUNDS}")
    return Random(seed)


async def test_damage_to_one_node_at_a_time_loses_nothing(tmp_path: Path) -> None:
    random = make_random()
    with LocalCluster(
        partitions=PARTITIONS, data_dir=tmp_path / "cluster", settings=SETTINGS
    ) as cluster:
        async with AsyncClient(cluster.endpoints) as client:
            load = Workload(client, REGISTERS, value_bytes=VALUE_BYTES)
            campaign = Campaign(cluster, client, load, random)
            await campaign.fill(FILLERS)
            load.start()
            await wait_until_all_vote(cluster.addresses)
            try:
                for _ in range(ROUNDS):
                    await campaign.round()
            finally:
                load.stop.set()
                print("\n".join(campaign.table()))
            await load.finish()
            await campaign.verify()
    print(
        f"{ROUNDS} damages: {load.tally}; a round took {median(campaign.duration_s):.1f} s"
        f" (median), {max(campaign.duration_s):.1f} s at most; {dict(campaign.noticed_by)}"
    )
    assert not campaign.refusals, "\n".join(campaign.refusals)
