"""Lets a typed `if_value` hold although the stored bytes spell the same value differently.

Nodes compare bytes. But release 0.13.0 stored sets in any order, and a stored value may lack a
field that its class has gained since. So a write whose condition has failed is repeated with the
stored bytes, if those decode to the expected value. The node still decides.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, TypeVar

from kvstore.client.values import Codec
from kvstore.codec.change import Mutation
from kvstore.codec.record import Record
from kvstore.errors import ConditionFailed, condition_failed

R = TypeVar("R")


async def write_in_any_spelling(
    codec: Codec[Any],
    change: Mutation,
    write: Callable[[Mutation], Awaitable[R]],
    read: Callable[[], Awaitable[Record | None]],
) -> R:
    """Calls `write` with `change`, and again while the key that `read` returns has the value that
    `change` expects. Both functions raise at the call's deadline."""
    expected = change.if_value or b""
    while True:
        try:
            return await write(change)
        except ConditionFailed as failure:
            if failure.revision == 0:  # the key is absent
                raise
            if change.if_revision not in (None, failure.revision):
                raise
            name = failure.key
        record = await read()
        if record is None:
            raise condition_failed(name, 0)
        if not codec._is_spelling_of(record.value, expected):
            raise condition_failed(name, record.mod_revision)
        change = replace(change, if_value=record.value)
