"""The contention workload: a crowd of clients keeps one key busy, and others must not starve.

The limits hold only on a healthy cluster with idle processors, so this load runs in simulation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from kvstore.errors import KVStoreError
from kvstore.proof.judge.call import Access, Action, Call, Feature
from kvstore.proof.workloads.mixed import range_transactions, transactions, writes
from kvstore.proof.workloads.mixed.actor import Actor, together
from kvstore.proof.workloads.mixed.workload import USES, Mixed
from kvstore.proof.workloads.session import Session

LIMIT_S: Final = 1.0
"""A put or a scan succeeds within this time, and a key expires within this time after its TTL."""
_TIMEOUT_S: Final = 2 * LIMIT_S
_CROWD: Final = 12
_FIRST_CLIENT: Final = 1000
"""The first client number that crowds use in the history."""
_TTL_S: Final = 0.3
_WARM_UP_S: Final = 0.15

Use = Callable[[Actor], Awaitable[None]]


class Crowds(Mixed):
    """Checks that no caller starves while a crowd of clients keeps one key busy.

    Each call of `step` runs one crowd, and the calls must not overlap.
    """

    async def step(self, session: Session, random: Random) -> None:
        """Checks that puts, scans and an expiry make progress while a crowd keeps one key busy."""
        if not await self._is_ready(session):
            return
        space = self._space
        key = random.choice(space.keys)
        lease = random.choice(space.beside(key))
        probe = Actor(session, space, random, (), [key], key, limit_s=LIMIT_S)
        access = writes.draw_write(probe, Action.PUT, lease)
        access.ttl_s = _TTL_S
        await writes.write(probe, access)
        use = self._draw_use(random, lease)
        is_over = asyncio.Event()
        number = _FIRST_CLIENT + space.unique()
        async with session.elsewhere(number) as other, asyncio.TaskGroup() as crowd:
            for _ in range(_CROWD):
                member = Actor(other, space, random, (), [key], key)
                crowd.create_task(_repeat(member, use, is_over))
            await together(_await_expiry(probe, access), _take_turns(probe))
            is_over.set()

    def _draw_use(self, random: Random, lease: bytes) -> Use:
        """Draws what the crowd does. Half of all crowds run transactions that only read the key."""
        if random.random() < 0.5:
            by_name = partial(_read_and_write_elsewhere, lease=lease)
            return random.choice((by_name, by_name, range_transactions.scan_all))
        return random.choice(list(USES.values()))


async def _repeat(member: Actor, use: Use, is_over: asyncio.Event) -> None:
    await asyncio.sleep(member.random.uniform(0, _WARM_UP_S))
    while not is_over.is_set():
        with suppress(KVStoreError):
            await use(member)
        await asyncio.sleep(0.001)


async def _read_and_write_elsewhere(member: Actor, lease: bytes) -> None:
    space = member.space
    others = [key for key in space.keys if key not in (member.key, lease)]
    elsewhere = [key for key in others if space.is_spread([key, lease])] or others
    accesses = [
        Access(Action.GET, member.key),
        Access(Action.GET, lease),
        writes.draw_write(member, Action.PUT, member.random.choice(elsewhere)),
    ]
    await transactions.perform(member, Feature.CROSS_PARTITION, accesses)


async def _take_turns(probe: Actor) -> None:
    """Puts the key and scans it in every way, while other clients keep it busy."""
    await asyncio.sleep(_WARM_UP_S)
    probe.features = (Feature.SESSION_READ, Feature.STALE_READ)
    uses = (Feature.PUT, Feature.CONSISTENT_SCAN, Feature.SCAN, Feature.SCAN, Feature.SCAN)
    await together(*(USES[each](replace(probe)) for each in uses))


async def _await_expiry(probe: Actor, put: Access) -> None:
    """Waits until the value of `put` has expired, or a member of the crowd has replaced it."""
    await asyncio.sleep(_TTL_S)
    with probe.calling(Call((Feature.TTL,))):
        await probe.client.wait_for(put.key, "changed", revision=put.revision, timeout_s=_TIMEOUT_S)
