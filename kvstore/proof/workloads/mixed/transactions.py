"""Transactions through each of the client's APIs: transaction(), begin() and run()."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from kvstore.client.txn import pieces
from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.codec.record import Record
from kvstore.codec.transaction import OPERATIONS_MAX
from kvstore.errors import ConditionFailed, InvalidArgument, NotANumber, TransactionConflict
from kvstore.operations import Compare, Get
from kvstore.proof.judge.call import AccessAction, Feature, KeyAccess, MixedCall, RefusalReason
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.writes import (
    add_condition,
    draw_action,
    draw_fence,
    draw_write,
    features_of,
    operation_of,
    record_result,
    write,
)

_OTHER_KEYS_MAX: Final = 3

TransactionBody = Callable[[AsyncTransaction[bytes]], Awaitable[None]]


async def transact(actor: Actor, feature: Feature) -> None:
    """Runs a transaction on the actor's key and some others. `feature` says which kind."""
    keys = _draw_keys(actor, feature)
    if feature is Feature.READ_ONLY_TRANSACTION:
        accesses = [KeyAccess(AccessAction.GET, key) for key in keys]
    else:
        accesses = _draw_accesses(actor, keys)
    await run_accesses(actor, feature, accesses)
    if actor.shared.spans_partitions(keys) and actor.random.random() < 0.5:
        await _race_with_commit(actor, actor.random.choice(keys), feature)


async def _race_with_commit(actor: Actor, key: bytes, feature: Feature) -> None:
    """Writes another key in the partition of `key`, right after a transaction has committed.

    This tests a race, because the partition may not have applied the transaction's prepared
    writes yet.
    """
    access = draw_write(
        actor, AccessAction.PUT, actor.random.choice(actor.shared.sibling_keys(key))
    )
    if feature is Feature.FENCED_TRANSACTION and Feature.FENCE in actor.features:
        await write(actor, access, actor.random.choice(actor.shared.fences))
    elif Feature.PUT in actor.features:
        await write(actor, access)


async def run_accesses(actor: Actor, feature: Feature, accesses: list[KeyAccess]) -> None:
    """Runs `accesses` as one transaction, through a random one of the client's transaction APIs.

    `feature` is the kind of transaction, such as fenced or read-only.
    """
    call = MixedCall(
        accesses=accesses, is_spread=actor.shared.spans_partitions(each.key for each in accesses)
    )
    features = [Feature.CROSS_PARTITION if call.is_spread else Feature.TRANSACTION]
    if feature not in (Feature.CROSS_PARTITION, Feature.TRANSACTION):
        features.append(feature)
    if feature is Feature.FENCED_TRANSACTION:
        actor.with_fence(call, await draw_fence(actor))
    call.is_spread |= has_small_pieces()
    call.features = (*features, *features_of(accesses))
    retrying, once = (
        partial(each, body=partial(_run_attempt, call)) for each in (run_with_retries, run_once)
    )
    forms: list[Callable[[Actor, MixedCall], Awaitable[None]]] = [retrying, once]
    if feature is not Feature.EXPLICIT_COMMIT:
        forms += [retrying, _run_compare_and_do]
    with actor.recording(call):
        await actor.random.choice(forms)(actor, call)


def has_small_pieces() -> bool:
    """Returns whether the simulation has made pieces so small that any transaction may be large.

    A large transaction uses two-phase commit even within one partition.
    """
    return pieces.PIECE_KEYS < OPERATIONS_MAX


def _draw_keys(actor: Actor, feature: Feature) -> list[bytes]:
    random, shared = actor.random, actor.shared
    if feature is Feature.TRANSACTION:
        others = random.sample(shared.sibling_keys(actor.key), random.randint(0, _OTHER_KEYS_MAX))
        keys = [actor.key, *others]
    else:
        keys = actor.draw_keys(_OTHER_KEYS_MAX)
        elsewhere = [key for key in shared.keys if shared.spans_partitions([actor.key, key])]
        needs_more = feature is Feature.CROSS_PARTITION or random.random() < 0.7
        if elsewhere and needs_more and not shared.spans_partitions(keys):
            keys.append(random.choice(elsewhere))
    random.shuffle(keys)
    return keys


def _draw_accesses(actor: Actor, keys: Sequence[bytes]) -> list[KeyAccess]:
    """Returns random reads and writes of `keys` for one transaction.

    A few of the reads follow the transaction's own write to the same key.
    """
    random, accesses = actor.random, []
    for position, key in enumerate(keys):
        is_written = position == 0 or random.random() < 0.6
        if not is_written or random.random() < 0.4:
            accesses.append(KeyAccess(AccessAction.GET, key))
        if is_written:
            accesses.append(draw_write(actor, draw_action(actor, is_unique=position == 0), key))
            if random.random() < 0.15:
                accesses.append(KeyAccess(AccessAction.GET, key))
    return accesses


async def _run_attempt(call: MixedCall, transaction: AsyncTransaction[bytes]) -> None:
    """Runs the accesses of `call` as one attempt of a transaction.

    Every attempt makes the same writes, and `call` keeps the values that the last attempt read.
    """
    for access in call.accesses:
        if access.action is AccessAction.GET:
            access.value = await transaction.get(access.key)
        else:
            transaction.do(operation_of(access))
    if Feature.EXPLICIT_COMMIT in call.features:
        await transaction.commit()


async def run_once(actor: Actor, call: MixedCall, body: TransactionBody) -> None:
    """Runs `body` as one transaction attempt, with `AsyncClient.begin` and the fence of `call`."""
    async with actor.client.begin(fence=call.fence) as transaction:
        try:
            await body(transaction)
        except (ConditionFailed, NotANumber) as problem:
            # Unlike `client.run`, the block does not confirm the reads that led to its error.
            raise TransactionConflict(str(problem)) from problem


async def run_with_retries(actor: Actor, call: MixedCall, body: TransactionBody) -> None:
    """Runs `body` until it commits, with `AsyncClient.run` and the fence of `call`."""
    try:
        await actor.client.run(body, fence=call.fence)
    except InvalidArgument as problem:
        if Feature.EXPLICIT_COMMIT not in call.features:
            raise
        # `client.run` refuses an explicit commit in its function, which guarantees that nothing
        # was applied.
        raise TransactionConflict(str(problem)) from problem


async def _run_compare_and_do(actor: Actor, call: MixedCall) -> None:
    """Runs `call` with `AsyncClient.transaction`, sometimes guarded by a comparison."""
    accesses = list(call.accesses)
    compare = []
    if actor.draw_feature(Feature.CONDITION, 0.5):
        guard = KeyAccess(AccessAction.COMPARE, accesses[0].key)
        add_condition(actor, guard)
        call.accesses.insert(0, guard)
        compare.append(_comparison(guard))
    then = [
        Get(each.key) if each.action is AccessAction.GET else operation_of(each)
        for each in accesses
    ]
    # The caller learns these reads only with the result, which may never come.
    call.accesses = [each for each in call.accesses if each.action is not AccessAction.GET]
    done = await actor.client.transaction(compare, then, fence=call.fence)
    if not done.succeeded:
        call.refusal = RefusalReason.CONDITION
        return
    for access, result in zip(accesses, done.results, strict=True):
        if access.action is not AccessAction.GET:
            record_result(access, result)
        elif isinstance(result, Record):
            access.value, access.revision = result.value, result.mod_revision
    call.accesses = [*call.accesses[: len(compare)], *accesses]


def _comparison(guard: KeyAccess) -> Compare:
    if guard.if_value is not None:
        return Compare.value(guard.key, "==", guard.if_value)
    return Compare.mod_revision(guard.key, "==", guard.if_revision or 0)
