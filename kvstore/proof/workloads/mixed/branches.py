"""Compare-then-write transactions, through the Python client or plain gRPC.

Each branch is recorded as a call of its own, which begins with the outcome of the comparison that
selects the branch. The call of the branch that has not run is left without accesses.
"""

from collections.abc import Sequence
from dataclasses import replace

from kvstore.codec.locks import Fence
from kvstore.codec.record import Record
from kvstore.errors import ConditionFailed, CounterOverflow, Fenced, KVStoreError, NotANumber
from kvstore.operations import Compare, Get, OperationResult, TransactionResult
from kvstore.operations.transaction import RelationName
from kvstore.proof.judge.call import AccessAction, Feature, KeyAccess, MixedCall
from kvstore.proof.workloads.mixed.actor import Actor, record_read
from kvstore.proof.workloads.mixed.writes import (
    add_condition,
    operation_of,
    plain_put,
    record_result,
)


async def compare_and_do(actor: Actor, call: MixedCall) -> None:
    """Runs and records the accesses of `call`, sometimes as one of two branches."""
    if actor.draw_feature(Feature.CONDITION, 0.6):
        await _run_one_of_two(actor, call)
        return
    # The caller learns the reads only with the result, which may never come.
    accesses, call.accesses = call.accesses, call.writes
    with actor.recording(call):
        done = await _send(actor, [], [accesses, []], call.fence)
        call.accesses = _with_results(accesses, done.results)


async def _run_one_of_two(actor: Actor, call: MixedCall) -> None:
    """Runs `call` if a key is as the actor saw it last, and otherwise at most a get and a put."""
    random = actor.random
    guard = KeyAccess(AccessAction.COMPARE, random.choice(actor.draw_keys(2)), result=1)
    add_condition(actor, guard)
    spare = [KeyAccess(AccessAction.GET, guard.key), plain_put(actor, actor.key)]
    other = replace(call, accesses=spare[: random.randint(0, 2)])
    calls, branches = [call, other], [call.accesses, other.accesses]
    keys = [guard.key, *(each.key for branch in branches for each in branch)]
    for each, outcome in zip(calls, (guard, replace(guard, result=0)), strict=True):
        each.accesses = [outcome, *each.writes]
        each.is_spread |= actor.shared.spans_partitions(keys)
    is_negated = random.random() < 0.5

    async def run() -> list[KVStoreError | None]:
        compare = _comparison(actor, guard, "!=" if is_negated else "==")
        try:
            done = await _send(actor, [compare], branches[:: -1 if is_negated else 1], call.fence)
        except (ConditionFailed, CounterOverflow, NotANumber, Fenced) as problem:
            if isinstance(problem, Fenced) and other.writes:  # either branch may have run
                del call.accesses[0]
            other.accesses = []
            return [problem, None]
        taken = int(done.succeeded == is_negated)
        calls[taken].accesses[1:] = _with_results(branches[taken], done.results)
        calls[1 - taken].accesses = []
        return [None, None]

    await actor.record_together(calls, run)


async def _send(
    actor: Actor, compare: list[Compare], branches: list[list[KeyAccess]], fence: Fence | None
) -> TransactionResult:
    if actor.grpc is not None:
        return await actor.grpc.transaction(compare, branches[0], branches[1], fence)
    then, otherwise = (
        [
            Get(each.key) if each.action is AccessAction.GET else operation_of(each)
            for each in branch
        ]
        for branch in branches
    )
    return await actor.client.transaction(compare, then, otherwise, fence=fence)


def _with_results(accesses: list[KeyAccess], results: Sequence[OperationResult]) -> list[KeyAccess]:
    for position, (access, result) in enumerate(zip(accesses, results, strict=True)):
        if isinstance(result, Record):
            accesses[position] = record_read(access.key, result)
        else:
            record_result(access, result)
    return accesses


def _comparison(actor: Actor, guard: KeyAccess, relation: RelationName) -> Compare:
    if guard.if_value is not None:
        return Compare.value(guard.key, relation, guard.if_value)
    if guard.if_revision:
        return Compare.mod_revision(guard.key, relation, guard.if_revision)
    subject = actor.random.choice((Compare.version, Compare.create_revision, Compare.mod_revision))
    if actor.random.random() < 0.5:
        return subject(guard.key, relation, 0)
    return subject(guard.key, "<", 1) if relation == "==" else subject(guard.key, ">", 0)
