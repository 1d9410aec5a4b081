"""Splits up commands that finish many large transactions, so that replicas can pause in between.

A *resolve* step is only a few bytes long, but it applies all the writes that a transaction has
prepared (its intent). One command with many such steps can therefore take too long to apply,
and the leader cannot tell the client to resend some of them later. However, anybody may resolve
an intent, and resolving it again does nothing. So the leader proposes copies of the excess
steps in separate log entries, ahead of the original command.

The leader does the same for piggybacked resolves, if a TTL may be involved. A command
removes expired keys only at its start, when the resolves have not yet unlocked them.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.codec.change import TTL_MS_MAX, decode_change, needs_clock
from kvstore.codec.command import (
    OperationKind,
    decode_command,
    encode_command,
    kinds_of,
    with_clock,
)
from kvstore.codec.steps import Resolve, decode_resolve
from kvstore.codec.transaction import OPERATIONS_MAX, Operations
from kvstore.codec.weight import COMPLEX_WEIGHT_MAX
from kvstore.server.storage.state.partition_state import PartitionState

_RESOLVE: Final = int(OperationKind.RESOLVE)
_CLEANUP: Final = bytes((OperationKind.RESOLVE, OperationKind.FORGET))
_BYTES_PER_WEIGHT: Final = 4 << 10


def resolves_in(data: bytes) -> Sequence[bytes]:
    """Returns the arguments of the resolves in the valid, encoded command `data`."""
    if _RESOLVE not in kinds_of(data):
        return ()
    command = decode_command(data)
    pairs = zip(command.kinds, command.arguments, strict=True)
    return [step for kind, step in pairs if kind == _RESOLVE]


def resolves_ahead(
    state: PartitionState, data: bytes, resolves: Sequence[bytes], clock_ms: int
) -> list[bytes]:
    """Returns commands that perform some of the `resolves` of the command `data` ahead of it.

    No entry then applies too many writes, and the other operations of `data` find no key that has
    expired by `clock_ms`. `data` itself stays unchanged. The list is usually empty.
    """
    ahead: list[bytes] = []
    steps: list[bytes] = []
    discarded: set[bytes] = set()
    total = 0
    for step in resolves:
        resolve = decode_resolve(step)
        weight = 0 if resolve.id in discarded else weight_of(state, resolve)
        if not resolve.intent:
            discarded.add(resolve.id)
        if steps and total + weight > COMPLEX_WEIGHT_MAX:
            ahead.append(_command_of(steps))
            steps, total = [], 0
        if weight:
            steps.append(step)
            total += weight
    if kinds_of(data).translate(None, _CLEANUP) and _may_unlock_expired(state, resolves, clock_ms):
        ahead.append(with_clock(_command_of(resolves, timed=True), clock_ms))
    return ahead


def _command_of(steps: Sequence[bytes], *, timed: bool = False) -> bytes:
    kinds = bytes((_RESOLVE,)) * len(steps)
    return encode_command(kinds, [b""] * len(steps), steps, timed=timed, knows_intents=True)


def _may_unlock_expired(state: PartitionState, resolves: Sequence[bytes], clock_ms: int) -> bool:
    """Returns whether a key may be past its TTL once `resolves` have been applied."""
    if state.expiries.may_be_due(clock_ms):
        return True
    for step in resolves:
        resolve = decode_resolve(step)
        intent = state.intents.get(resolve.id)
        if intent is None:
            if resolve.intent > state.applied_index or state.intents.pieces_of(resolve.id):
                return True
        elif _shortest_ttl_ms(intent.step.transaction.then) <= clock_ms - intent.clock_ms:
            return True
    return False


def _shortest_ttl_ms(operations: Operations) -> int:
    shortest_ms = TTL_MS_MAX
    for kind, argument in zip(operations.kinds, operations.arguments, strict=True):
        if kind == OperationKind.CHANGE and needs_clock(argument):
            shortest_ms = min(shortest_ms, decode_change(argument).ttl_ms or TTL_MS_MAX)
    return shortest_ms


def weight_of(state: PartitionState, resolve: Resolve) -> int:
    """Estimates the work (codec/weight.py) of applying the prepared writes that `resolve` ends."""
    pieces = state.intents.pieces_of(resolve.id)
    if pieces and not resolve.intent:
        return sum([len(each.claims.written) + len(each.claims.read) for each in pieces]) + 1
    named = [each for each in pieces if each.index == resolve.intent]
    intent = named[0] if named else state.intents.get(resolve.id)
    if intent is None:
        # A new leader may not have applied the prepare yet.
        return OPERATIONS_MAX if resolve.intent > state.applied_index else 0
    arguments = intent.step.transaction.then.arguments
    weight = len(arguments) + sum(map(len, arguments)) // _BYTES_PER_WEIGHT
    return weight + 1 if named else weight  # later pieces wait even for a piece without writes
