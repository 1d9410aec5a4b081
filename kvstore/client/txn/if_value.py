"""Lets a typed `if_value` hold although the stored bytes spell the same value differently.

Nodes compare bytes. But release 0.13.0 stored sets in any order, a stored value may lack a field
that its class has gained since, and None stands for an absent key as well as for a JSON `null`. So
a write whose condition has failed is repeated with the stored bytes, if those decode to the
expected value. The node still decides.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, NamedTuple

from kvstore.client.values import Codec
from kvstore.codec.change import Mutation
from kvstore.codec.record import Record
from kvstore.errors import ConditionFailed, PermissionDenied, condition_failed
from kvstore.operations import Delete, Put, Touch
from kvstore.operations.arguments import UNSET


class TypedCondition(NamedTuple):
    """An `if_value` that holds for all bytes which `codec` decodes to the same value."""

    codec: Codec[Any]
    expected: bytes | None
    """The encoded value. None also holds for an absent key."""

    def holds_for(self, stored: bytes | None) -> bool:
        """Returns whether the condition holds for a `stored` value, or for None, an absent key."""
        if stored is None:
            return self.expected is None
        return self.codec._is_spelling_of(stored, self.expected)

    def respelled(self, change: Mutation, stored: bytes | None) -> Mutation:
        """Returns `change` with the condition that the key has exactly the `stored` value."""
        if self.expected is None:
            change = replace(change, if_revision=0 if stored is None else None)
        return replace(change, if_value=stored)


def typed_condition(codec: Codec[Any] | None, write: Put | Delete | Touch) -> TypedCondition | None:
    """Returns the `if_value` of `write`, which `codec` has encoded, unless bytes decide it."""
    if codec is None:
        return None
    if isinstance(write.if_value, bytes):
        return TypedCondition(codec, write.if_value) if codec._has_spellings else None
    must_be_absent = write.if_revision is not UNSET or getattr(write, "if_absent", False)
    return TypedCondition(codec, None) if write.if_value is None and not must_be_absent else None


async def write_in_any_spelling[R](
    condition: TypedCondition,
    change: Mutation,
    write: Callable[[Mutation], Awaitable[R]],
    read: Callable[[], Awaitable[Record | None]],
) -> R:
    """Calls `write` with `change`, and again while `condition` holds for the key that `read`
    returns. Both functions raise at the call's deadline. For a user who may only write the key, the
    first call decides."""
    while True:
        try:
            return await write(change)
        except ConditionFailed as failure:
            is_absent = failure.revision == 0
            is_final = is_absent or change.if_revision not in (None, failure.revision)
            if is_final and condition.expected is not None:
                raise
            refusal = failure
        try:
            record = await read()
        except PermissionDenied:
            raise refusal from None
        stored, revision = (None, 0) if record is None else (record.value, record.mod_revision)
        if not condition.holds_for(stored):
            raise condition_failed(refusal.key, revision)
        change = condition.respelled(change, stored)
