"""Refuses text that would mean one thing in `put`, and another where no codec applies.

With `Codec.JSON`, `put(key, "42")` stores a string, but `Put(key, "42")` would store a number.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from kvstore.client.interrupts import is_interrupt
from kvstore.client.values import Codec
from kvstore.errors import InvalidArgument
from kvstore.operations import Append, Compare, Delete, Put, Touch


def refuse_changed_text(codec: Codec[Any] | None, *parts: object) -> None:
    """Raises InvalidArgument if an operation or comparison in the lists `parts` has text that
    `codec` would store differently."""
    if codec is None:
        return
    for part in parts:
        for each in part if isinstance(part, Sequence) else ():
            for name, text in _values_of(each):
                if isinstance(text, str) and _would_change(codec, text, name):
                    raise _refusal(each, name)


def _values_of(operation: object) -> Iterable[tuple[str, object]]:
    match operation:
        case Put():
            return ("value", operation.value), ("if_value", operation.if_value)
        case Delete() | Touch():
            return (("if_value", operation.if_value),)
        case Append():
            return (("suffix", operation.suffix),)
        case Compare():
            return (("value", operation.operand),)
    return ()


def _would_change(codec: Codec[Any], text: str, name: str) -> bool:
    data = text.encode(errors="replace")
    try:
        return codec.encoded(name, text) != data
    except InvalidArgument as problem:
        if is_interrupt(problem):
            raise
    # The text is none of the codec's values, but may be the stored form of one.
    return name == "suffix" or not codec._can_decode(data)


def _refusal(operation: object, name: str) -> InvalidArgument:
    advice = (
        "To extend a value, use `update`; to append to the stored bytes, pass bytes"
        if name == "suffix"
        else "Pass `encode(value)` of the client, or bytes"
    )
    return InvalidArgument(
        f"the {name} of {type(operation).__name__} is text, which would bypass the client's codec."
        f" {advice}"
    )
