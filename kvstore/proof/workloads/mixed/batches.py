"""Calls that write several keys, each at a moment of its own."""

from kvstore.codec.locks import Fence
from kvstore.errors import BatchFailed, KVStoreError
from kvstore.proof.judge.call import AccessAction, AtomicScope, Feature, KeyAccess, MixedCall
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.locks import draw_fence
from kvstore.proof.workloads.mixed.writes import draw_write, plain_put

PAGE_TIMEOUTS_S: tuple[float | None, ...] = (None,)
"""The timeouts of range deletes. The simulator adds short ones, which fail without any fault."""


async def write_batch(actor: Actor) -> None:
    """Calls `put_many`, `delete_many` or `delete_range` on the actor's key and some others."""
    fence = await draw_fence(actor) if actor.draw_feature(Feature.FENCE, 0.2) else None
    await actor.random.choice((_put_many, _put_many, _delete_many, _delete_range))(actor, fence)


async def _put_many(actor: Actor, fence: Fence | None) -> None:
    """Records each key's put as a call of its own."""
    puts = [plain_put(actor, key) for key in actor.draw_keys(3)]
    ttl_s = draw_write(actor, AccessAction.PUT, actor.key).ttl_s
    for each in puts:
        each.ttl_s = ttl_s

    async def put_all() -> list[KVStoreError | None]:
        items, failed = {each.key: each.value or b"" for each in puts}, {}
        try:
            done = dict(await actor.client.put_many(items, ttl=ttl_s, fence=fence))
        except BatchFailed as problem:
            done, failed = problem.done, problem.failed
        for each in puts:
            each.revision = None if each.key in failed else done[each.key]
        return [failed.get(each.key) for each in puts]

    calls = [actor.with_fence(MixedCall((Feature.BATCH,), [each]), fence) for each in puts]
    await actor.record_together(calls, put_all)


async def _delete_many(actor: Actor, fence: Fence | None) -> None:
    keys = actor.draw_keys(3)
    call = actor.with_fence(_deletes_of(keys), fence)
    with actor.recording(call):
        try:
            call.count = await actor.client.delete_many(keys, fence=fence)
        except BatchFailed as problem:
            raise next(x for x in problem.failed.values() if x.outcome is problem.outcome) from None


async def _delete_range(actor: Actor, fence: Fence | None) -> None:
    first = actor.shared.keys.index(actor.key)
    keys = actor.shared.keys[first : first + actor.random.randint(1, 4)]
    call, timeout_s = (
        actor.with_fence(_deletes_of(keys), fence),
        actor.random.choice(PAGE_TIMEOUTS_S),
    )
    with actor.recording(call):
        call.count = await actor.client.delete_range(
            start=keys[0], end=keys[-1] + b"\0", fence=fence, timeout_s=timeout_s
        )


def _deletes_of(keys: list[bytes]) -> MixedCall:
    deletes = [KeyAccess(AccessAction.DELETE, key) for key in keys]
    return MixedCall((Feature.BATCH,), deletes, AtomicScope.KEY)
