"""Describes the values of locks to a person, who could not read their bytes."""

import sys
from collections.abc import Callable

from kvstore.cli.options import Output
from kvstore.codec.text import to_cell


def value_display(output: Output | None) -> Callable[[bytes, bytes], bytes]:
    """Returns a function from a key and its value to the value to print.

    Only a terminal gets descriptions. JSON, pipes and files get the stored bytes.
    """
    if output is Output.JSON or not sys.stdout.isatty():
        return lambda _key, value: value
    from kvstore.client.lock.holder import holder_in  # noqa: PLC0415 - not for --help
    from kvstore.client.lock.parts import LockPart, lock_part  # noqa: PLC0415

    def described(key: bytes, value: bytes) -> bytes:
        match lock_part(key, value):
            case None:
                return value
            case LockPart.MARKER:
                return b"(queue of a lock)"
            case LockPart.ENTRY:
                return b"(waiter for a lock)"
            case LockPart.LOCK:
                holder = holder_in(value)
                state = "being handed over" if holder is None else f"held by {to_cell(holder)}"
                return f"(lock {state})".encode()

    return described
