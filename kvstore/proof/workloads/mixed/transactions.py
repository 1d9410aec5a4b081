"""Transactions through each of the client's APIs: transaction(), begin() and run()."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.codec.record import Record
from kvstore.errors import ConditionFailed, InvalidArgument, NotANumber, TransactionConflict
from kvstore.operations import Compare, Get
from kvstore.proof.judge.call import Access, Action, Call, Feature, Refusal
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.writes import (
    add_condition,
    draw_action,
    draw_fence,
    draw_write,
    features_of,
    note_result,
    operation_of,
    write,
)

_OTHER_KEYS_MAX: Final = 3

Body = Callable[[AsyncTransaction[bytes]], Awaitable[None]]


async def transact(actor: Actor, feature: Feature) -> None:
    """Runs a transaction on the actor's key and some others. `feature` says which kind."""
    keys = _draw_keys(actor, feature)
    if feature is Feature.READ_ONLY_TRANSACTION:
        accesses = [Access(Action.GET, key) for key in keys]
    else:
        accesses = _draw_accesses(actor, keys)
    await perform(actor, feature, accesses)
    if actor.space.is_spread(keys) and actor.random.random() < 0.5:
        await _overtake(actor, actor.random.choice(keys), feature)


async def _overtake(actor: Actor, key: bytes, feature: Feature) -> None:
    """Writes another key in the partition of `key`, racing a transaction that just committed.

    That partition may not have applied the transaction's prepared writes yet.
    """
    access = draw_write(actor, Action.PUT, actor.random.choice(actor.space.beside(key)))
    if feature is Feature.FENCED_TRANSACTION and Feature.FENCE in actor.features:
        await write(actor, access, actor.random.choice(actor.space.fences))
    elif Feature.PUT in actor.features:
        await write(actor, access)


async def perform(actor: Actor, feature: Feature, accesses: list[Access]) -> None:
    """Runs `accesses` as one transaction, through a random one of the client's transaction APIs.

    `feature` is the kind of transaction, such as fenced or read-only.
    """
    call = Call(accesses=accesses, is_spread=actor.space.is_spread(each.key for each in accesses))
    features = [Feature.CROSS_PARTITION if call.is_spread else Feature.TRANSACTION]
    if feature not in (Feature.CROSS_PARTITION, Feature.TRANSACTION):
        features.append(feature)
    if feature is Feature.FENCED_TRANSACTION:
        actor.with_fence(call, await draw_fence(actor))
    call.features = (*features, *features_of(accesses))
    with_run, with_begin = (partial(each, body=partial(_body, call)) for each in (run, begin))
    forms: list[Callable[[Actor, Call], Awaitable[None]]] = [with_run, with_begin]
    if feature is not Feature.EXPLICIT_COMMIT:
        forms += [with_run, _compare_and_do]
    with actor.calling(call):
        await actor.random.choice(forms)(actor, call)


def _draw_keys(actor: Actor, feature: Feature) -> list[bytes]:
    random, space = actor.random, actor.space
    if feature is Feature.TRANSACTION:
        others = random.sample(space.beside(actor.key), random.randint(0, _OTHER_KEYS_MAX))
        keys = [actor.key, *others]
    else:
        keys = actor.some_keys(_OTHER_KEYS_MAX)
        elsewhere = [key for key in space.keys if space.is_spread([actor.key, key])]
        needs_more = feature is Feature.CROSS_PARTITION or random.random() < 0.7
        if elsewhere and needs_more and not space.is_spread(keys):
            keys.append(random.choice(elsewhere))
    random.shuffle(keys)
    return keys


def _draw_accesses(actor: Actor, keys: Sequence[bytes]) -> list[Access]:
    """Reads some keys, writes some, and reads a few of its own writes."""
    random, accesses = actor.random, []
    for place, key in enumerate(keys):
        is_written = place == 0 or random.random() < 0.6
        if not is_written or random.random() < 0.4:
            accesses.append(Access(Action.GET, key))
        if is_written:
            accesses.append(draw_write(actor, draw_action(actor, is_named=place == 0), key))
            if random.random() < 0.15:
                accesses.append(Access(Action.GET, key))
    return accesses


async def _body(call: Call, transaction: AsyncTransaction[bytes]) -> None:
    """Runs the accesses of `call` as one attempt of a transaction.

    Every attempt makes the same writes, and `call` keeps the values that the last attempt read.
    """
    for access in call.accesses:
        if access.action is Action.GET:
            access.value = await transaction.get(access.key)
        else:
            transaction.do(operation_of(access))
    if Feature.EXPLICIT_COMMIT in call.features:
        await transaction.commit()


async def begin(actor: Actor, call: Call, body: Body) -> None:
    """Runs `body` as one transaction attempt, with `AsyncClient.begin` and the fence of `call`."""
    async with actor.client.begin(fence=call.fence) as transaction:
        try:
            await body(transaction)
        except (ConditionFailed, NotANumber) as problem:
            # Unlike `client.run`, the block does not confirm the reads that led to its error.
            raise TransactionConflict(str(problem)) from problem


async def run(actor: Actor, call: Call, body: Body) -> None:
    """Runs `body` until it commits, with `AsyncClient.run` and the fence of `call`."""
    try:
        await actor.client.run(body, fence=call.fence)
    except InvalidArgument as problem:
        if Feature.EXPLICIT_COMMIT not in call.features:
            raise
        # `client.run` refuses an explicit commit in its function, which guarantees that nothing
        # was applied.
        raise TransactionConflict(str(problem)) from problem


async def _compare_and_do(actor: Actor, call: Call) -> None:
    """Runs `call` with `AsyncClient.transaction`, sometimes guarded by a comparison."""
    accesses = list(call.accesses)
    compare = []
    if actor.uses(Feature.CONDITION, 0.5):
        guard = Access(Action.COMPARE, accesses[0].key)
        add_condition(actor, guard)
        call.accesses.insert(0, guard)
        compare.append(_comparison(guard))
    then = [Get(each.key) if each.action is Action.GET else operation_of(each) for each in accesses]
    # The caller learns these reads only with the result, which may never come.
    call.accesses = [each for each in call.accesses if each.action is not Action.GET]
    done = await actor.client.transaction(compare, then, fence=call.fence)
    if not done.succeeded:
        call.refusal = Refusal.CONDITION
        return
    for access, result in zip(accesses, done.results, strict=True):
        if access.action is not Action.GET:
            note_result(access, result)
        elif isinstance(result, Record):
            access.value, access.revision = result.value, result.mod_revision
    call.accesses = [*call.accesses[: len(compare)], *accesses]


def _comparison(guard: Access) -> Compare:
    if guard.if_value is not None:
        return Compare.value(guard.key, "==", guard.if_value)
    return Compare.mod_revision(guard.key, "==", guard.if_revision or 0)
