"""The contention workload: many clients keep one key busy, and other clients must not starve.

The workload checks that operations finish within a time limit. That limit holds only on a
healthy cluster with idle processors, so the workload runs in simulation.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from kvstore.errors import KVStoreError
from kvstore.proof.judge.call import AccessAction, Feature, KeyAccess, MixedCall
from kvstore.proof.workloads.mixed import range_transactions, transactions, writes
from kvstore.proof.workloads.mixed.actor import Actor, run_all
from kvstore.proof.workloads.mixed.workload import FEATURE_ACTIONS, ActorAction, MixedWorkload
from kvstore.proof.workloads.session import WorkloadSession

LIMIT_S: Final = 1.0
"""A put or a scan succeeds within this time, and a key expires within this time after its TTL."""
_TIMEOUT_S: Final = 2 * LIMIT_S
_CROWD_SIZE: Final = 12
_FIRST_CLIENT: Final = 1000
"""The first client number that crowds use in the history."""
_TTL_S: Final = 0.3
_WARM_UP_S: Final = 0.15


class ContentionWorkload(MixedWorkload):
    """Checks that no caller starves while a crowd of clients keeps one key busy.

    Each call of `step` runs one crowd, and the calls must not overlap.
    """

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Checks that puts, scans and an expiry make progress while a crowd keeps one key busy."""
        if not await self._is_ready(session):
            return
        shared = self._shared
        key = random.choice(shared.keys)
        ttl_key = random.choice(shared.sibling_keys(key))
        probe = Actor(session, shared, random, (), [key], key, limit_s=LIMIT_S)
        access = writes.draw_write(probe, AccessAction.PUT, ttl_key)
        access.ttl_s = _TTL_S
        await writes.write(probe, access)
        action = self._draw_action(random, ttl_key)
        is_over = asyncio.Event()
        number = _FIRST_CLIENT + shared.unique_number()
        async with session.on_new_client(number) as other, asyncio.TaskGroup() as crowd:
            for _ in range(_CROWD_SIZE):
                member = Actor(other, shared, random, (), [key], key)
                crowd.create_task(_repeat(member, action, is_over))
            await run_all(_await_expiry(probe, access), _put_and_scan(probe))
            is_over.set()

    def _draw_action(self, random: Random, ttl_key: bytes) -> ActorAction:
        """Draws what the crowd does. Half of all crowds run transactions that only read the key."""
        if random.random() < 0.5:
            by_name = partial(_read_and_write_elsewhere, ttl_key=ttl_key)
            return random.choice((by_name, by_name, range_transactions.scan_all))
        # A read-only prefix would rightly refuse the puts that must succeed.
        features = [each for each in FEATURE_ACTIONS if each is not Feature.READ_ONLY_PREFIX]
        return FEATURE_ACTIONS[random.choice(features)]


async def _repeat(member: Actor, action: ActorAction, is_over: asyncio.Event) -> None:
    await asyncio.sleep(member.random.uniform(0, _WARM_UP_S))
    while not is_over.is_set():
        with suppress(KVStoreError):
            await action(member)
        await asyncio.sleep(0.001)


async def _read_and_write_elsewhere(member: Actor, ttl_key: bytes) -> None:
    shared = member.shared
    others = [key for key in shared.keys if key not in (member.key, ttl_key)]
    elsewhere = [key for key in others if shared.spans_partitions([key, ttl_key])] or others
    accesses = [
        KeyAccess(AccessAction.GET, member.key),
        KeyAccess(AccessAction.GET, ttl_key),
        writes.draw_write(member, AccessAction.PUT, member.random.choice(elsewhere)),
    ]
    await transactions.run_accesses(member, Feature.CROSS_PARTITION, accesses)


async def _put_and_scan(probe: Actor) -> None:
    """Puts the key and scans it in every way, while other clients keep it busy."""
    await asyncio.sleep(_WARM_UP_S)
    probe.features = (Feature.SESSION_READ, Feature.STALE_READ)
    uses = (Feature.PUT, Feature.CONSISTENT_SCAN, Feature.SCAN, Feature.SCAN, Feature.SCAN)
    await run_all(*(FEATURE_ACTIONS[each](replace(probe)) for each in uses))


async def _await_expiry(probe: Actor, put: KeyAccess) -> None:
    """Waits until the value of `put` has expired, or a competing client has replaced it."""
    await asyncio.sleep(_TTL_S)
    with probe.recording(MixedCall((Feature.TTL,))):
        await probe.client.wait_for(put.key, "changed", revision=put.revision, timeout_s=_TIMEOUT_S)
