"""Splits up commands that finish many large transactions, so that replicas can pause in between.

A *resolve* step is only a few bytes long, but it applies all the writes that a transaction has
prepared (its intent). One command with many such steps can therefore take too long to apply,
and the leader cannot tell the client to resend some of them later. However, anybody may resolve
an intent, and resolving it again does nothing. So the leader proposes copies of the excess
steps in separate log entries, ahead of the original command.
"""

from __future__ import annotations

from typing import Final

from kvstore.codec.command import OperationKind, decode_command, encode_command, kinds_of
from kvstore.codec.steps import decode_resolve
from kvstore.codec.transaction import OPERATIONS_MAX
from kvstore.codec.weight import COMPLEX_WEIGHT_MAX
from kvstore.storage.state.partition_state import PartitionState

_RESOLVE: Final = int(OperationKind.RESOLVE)
_BYTES_PER_WEIGHT: Final = 4 << 10


def resolves_ahead(state: PartitionState, data: bytes) -> list[bytes]:
    """Returns commands to propose before `data`, so that no entry applies too many writes.

    `data` is a valid, encoded command. It may contain several *resolve* operations, each of
    which applies the writes of a prepared transaction. If they are too much work for one
    log entry, the returned commands perform the first of these resolves ahead of time.
    `data` itself stays unchanged. The list is usually empty.
    """
    if kinds_of(data).count(_RESOLVE) < 2:
        return []
    command = decode_command(data)
    ahead: list[bytes] = []
    steps: list[bytes] = []
    total = 0
    for kind, step in zip(command.kinds, command.arguments, strict=True):
        weight = _weight_of(state, step) if kind == _RESOLVE else 0
        if steps and total + weight > COMPLEX_WEIGHT_MAX:
            kinds = bytes((_RESOLVE,)) * len(steps)
            ahead.append(encode_command(kinds, [b""] * len(steps), steps, knows_intents=True))
            steps, total = [], 0
        if weight:
            steps.append(step)
            total += weight
    return ahead


def _weight_of(state: PartitionState, step: bytes) -> int:
    """Estimates the work (codec/weight.py) of applying the prepared writes that `step` resolves."""
    resolve = decode_resolve(step)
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
