"""Restores to random times, from a cluster under the mixed workload and Redis collections.

The reference is a watch with values, which shares no code with marks and increments.
"""

import asyncio
import json
from collections import Counter
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random

import pytest

from kvstore import AsyncClient, KVStoreError
from kvstore.client.admin.read_only import lift_read_only, read_only_prefixes
from kvstore.datatools.archive.names import format_time
from kvstore.gateways.redis.collections.sweeper import sweep
from kvstore.proof.workloads.mixed.workload import MixedWorkload
from kvstore.proof.workloads.session import WorkloadSession
from tests.datatools.archive.conftest import (
    TIMEOUT_S,
    await_mark,
    backing_up,
    increments_in,
    now_ms,
    spans_of,
    time_of,
)
from tests.proof.workloads.memory import ListJournal
from tests.redis.conftest import Commands

pytestmark = [pytest.mark.process, pytest.mark.timeout(3000)]

ELEMENTS = [b"%03d" % number * 100 for number in range(200)]
"""Enough for a list of several pages."""
STEPS = [b"step/%d" % number for number in range(8)]
"""Keys in several partitions, which one client sets to 1, one after the other, then to 2, …"""


class Load:
    """Writes to a cluster, and records what the cluster did."""

    def __init__(self, endpoints: str) -> None:
        self.changes = []
        self.expiring = set()
        """The keys and values that had a TTL."""
        self.token = 0
        """The highest fencing token so far."""
        self.steps_began_ms = {}
        self._connect = partial(AsyncClient, endpoints, timeout_s=TIMEOUT_S)

    async def run(self, seconds: float) -> tuple[int, int]:
        """Returns the span of time in which all keys of the load existed."""
        async with self._connect() as kv, kv.watch(prefix="", previous=True) as watch:
            await Commands(client=kv)("RPUSH left", *ELEMENTS)
            await kv.put_many(dict.fromkeys(STEPS, "0"))
            mixed, journal = MixedWorkload(b"mixed/"), ListJournal()
            jobs = [self._step, self._change_collections, self._lock]
            for number in range(3):
                session = WorkloadSession(number, kv, journal, self._connect)
                jobs.append(lambda _kv, random, session=session: mixed.step(session, random))
            began_ms = now_ms()
            await asyncio.gather(
                self._record(watch), self._repeat_all(kv, jobs, began_ms + 1000 * seconds)
            )
            return began_ms, began_ms + round(1000 * seconds)

    async def _repeat_all(self, kv, jobs, until_ms) -> None:
        async def repeat(job, random):
            while now_ms() < until_ms:
                with suppress(KVStoreError):
                    await job(kv, random)
                await asyncio.sleep(0.02)

        await asyncio.gather(*map(repeat, jobs, map(Random, count())))
        for each in await read_only_prefixes(kv):  # of actors that the workload has cancelled
            await lift_read_only(kv, each.prefix)
        await kv.delete_range(prefix="mixed/")  # so that the watch shows the last TTLs
        await kv.put_many({b"end/%d" % number: "" for number in range(64)})

    async def _record(self, watch) -> None:
        ends = 0
        async for change in watch:
            self.changes.append(change)
            if change.previous is not None and change.previous.expiry_ms:
                self.expiring.add((change.key, change.previous.value))
            ends += change.key.startswith(b"end/")
            if ends == 64:
                return

    async def _step(self, kv, _random) -> None:
        number = len(self.steps_began_ms) + 1
        self.steps_began_ms[number] = now_ms()
        for key in STEPS:
            await kv.put(key, str(number))

    async def _change_collections(self, kv, random) -> None:
        redis = Commands(client=kv)
        one, other = random.sample(["left", "right"], 2)
        await redis.multi(*[f"LMOVE {one} {other} LEFT RIGHT"] * random.randint(1, 40))
        await redis(random.choice([f"COPY {one} copy REPLACE", "RENAME copy renamed", "DEL copy"]))
        await sweep(kv, b"redis/0/")

    async def _lock(self, kv, _random) -> None:
        async with kv.lock("lock", ttl=30) as lock:
            self.token = lock.fence.token

    def state_at(self, revisions: list[int]) -> dict[bytes, bytes]:
        """Returns the keys at `revisions`, after checking that these split no transaction."""
        changes = [each for each in self.changes if each.revision <= revisions[each.partition]]
        writes = Counter((each.transaction, each.transaction_writes) for each in changes)
        assert all(seen == total for (name, total), seen in writes.items() if name)
        state = {each.key: each.value for each in changes}
        return {key: value for key, value in state.items() if value is not None}


async def check_collections_and_tokens(endpoints: str, old_token: int) -> None:
    async with AsyncClient(endpoints, timeout_s=TIMEOUT_S) as kv:
        await sweep(kv, b"redis/0/")
        redis = Commands(client=kv)
        lists = {name: await redis(f"LRANGE {name} 0 -1") for name in ("left", "right")}
        assert sorted([*lists["left"], *lists["right"]]) == ELEMENTS
        for name in ("copy", "renamed"):
            copied = await redis(f"LRANGE {name} 0 -1")
            assert len(set(copied) & set(ELEMENTS)) == await redis(f"LLEN {name}")
        async with kv.lock("another lock", ttl=30) as lock:
            assert lock.fence.token > old_token


@pytest.mark.parametrize(
    ("restores", "seconds"), [(4, 4), pytest.param(100, 40, marks=pytest.mark.chaos)]
)
def test_each_restore_gives_a_state_that_the_source_had(
    command, clusters, source, target, at_source, at_target, tmp_path, restores, seconds
):
    load, random = Load(clusters[0].endpoints), Random(0)
    # With this --keep, the backup writes a second base under load.
    with backing_up(tmp_path, f"--keep={seconds * 1.2}s", *at_source):
        began_ms, ended_ms = asyncio.run(load.run(seconds))
        await_mark(tmp_path, source)
    marks = [time_of(each) for each in increments_in(tmp_path)]
    first_ms = max(spans_of(tmp_path)[0].start_ms, [each for each in marks if each > began_ms][1])
    for _ in range(restores):
        at_ms = random.randint(first_ms, max(first_ms, ended_ms))
        restore = partial(command, "restore", str(tmp_path), "--at", format_time(at_ms))
        described = json.loads(restore("--check", "--output=json").out)
        expected = load.state_at([each["revision"] for each in described["partitions"]])
        target.delete_range(start="")
        finished = restore(*at_target)
        assert format_time(max(each for each in marks if each <= at_ms)) in finished.err
        assert finished.code == 0, finished.err
        restored = dict(target.scan())
        restored.pop(b"tick", None)
        assert restored.items() <= expected.items()
        assert {(key, expected[key]) for key in expected.keys() - restored} <= load.expiring
        steps = [int(restored[key]) for key in STEPS]
        assert steps == sorted(steps, reverse=True)
        assert steps[0] - steps[-1] <= 1
        assert load.steps_began_ms.get(steps[0], 0) <= at_ms
        asyncio.run(check_collections_and_tokens(clusters[1].endpoints, load.token))
