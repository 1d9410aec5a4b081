"""Takes locks, and writes with the fences of their current and former holders."""

import asyncio
from typing import Final

from kvstore.client.lock.lock import Lock
from kvstore.codec.locks import Fence
from kvstore.proof.judge.call import Feature, MixedCall
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.reads import read_key
from kvstore.proof.workloads.mixed.writes import draw_action, draw_write, write

_LOCK_TTL_S: Final = 0.5
_LOCK_TIMEOUT_S: Final = 0.5
_PAUSE_S_MEAN: Final = 0.02
_RELEASE_S_MEANS: Final = (0.003, 0.02, 0.05)
"""How soon a holder may release its lock while it is still writing."""


async def write_fenced(actor: Actor) -> None:
    """Makes a write that carries the fence of a lock's current or former holder."""
    fence = await draw_fence(actor)
    await write(actor, draw_write(actor, draw_action(actor, is_unique=True), actor.key), fence)


async def write_under_lock(actor: Actor) -> None:
    """Reads and writes as a holder of a lock. Some holders lose it before they write."""
    lock = await _acquire(actor)
    try:
        fence = lock.fence
        await read_key(actor, Feature.LOCK)
        if actor.random.random() < 0.5:
            await lock.release()
        await asyncio.sleep(actor.random.expovariate(1 / _PAUSE_S_MEAN))
        access = draw_write(actor, draw_action(actor, is_unique=True), actor.key)
        await write(actor, access, fence, Feature.LOCK)
    finally:
        await lock.release()


async def draw_fence(actor: Actor) -> Fence:
    """Returns the fence of a recent lock holder, or takes a lock that is released before, during
    or after the actor's next call. Some fences are hand-made."""
    random, shared = actor.random, actor.shared
    recent = [each for each in shared.fences if each.lock in _names_for(actor)]
    if recent and random.random() < 0.5:
        fence = random.choice(recent)
    else:
        lock = await _acquire(actor)
        fence, after_s = lock.fence, random.expovariate(1) * random.choice(_RELEASE_S_MEANS)
        shared.releases.add(release := asyncio.create_task(_release(lock, after_s)))
        release.add_done_callback(shared.releases.discard)
    if actor.grpc is not None or (fence.lock == shared.lock and random.random() < 0.3):
        return Fence(fence.lock, fence.token)
    return fence


def _names_for(actor: Actor) -> list[bytes]:
    """Returns the locks that `actor` may use. Plain gRPC has only hand-made fences."""
    shared = actor.shared
    return [shared.lock] if actor.grpc is not None else [shared.lock, shared.unrecorded_lock]


async def _acquire(actor: Actor) -> Lock:
    shared, name = actor.shared, actor.random.choice(_names_for(actor))
    lock = actor.client.lock(name, ttl=_LOCK_TTL_S, timeout_s=_LOCK_TIMEOUT_S)
    call = MixedCall((Feature.LOCK,), lock_partition=shared.partition_of(name))
    with actor.recording(call):
        await lock.acquire()
        call.fence = lock.fence
    shared.fences.append(lock.fence)
    return lock


async def _release(lock: Lock, after_s: float) -> None:
    await asyncio.sleep(after_s)
    await lock.release()
