"""The messages between the gateway and a worker: a length, then a tuple in `marshal` format.

The gateway sends `(text, keys, arguments)`, where `keys` is None if the script is only to be
compiled. The worker answers with tuples that begin with a `WorkerMessageKind`. Both ends run the
same Python.
"""

import marshal
from enum import IntEnum
from typing import Any, Final

HEADER_BYTES: Final = 4
OUT_OF_MEMORY_STATUS: Final = 3
"""The exit status of a worker whose script has exceeded a memory limit."""


class WorkerMessageKind(IntEnum):
    """The type of a message from a worker to the gateway."""

    CALL = 1
    """A command's words, and the protocol for its reply. The gateway answers with `(reply,)`."""
    LOG = 2
    """A log message: its level and text."""
    RETURNED = 3
    """The script's result."""
    FAILED = 4
    """The error that ended the script, and its line."""
    INVALID = 5
    """The compiler's message."""


def frame(*fields: Any) -> bytes:
    """Encodes `fields` as a message between gateway and worker, with a length header."""
    body = marshal.dumps(fields)
    return len(body).to_bytes(HEADER_BYTES) + body


def parse(body: bytes) -> tuple[Any, ...]:
    """Returns the fields of a message without its header."""
    return tuple(marshal.loads(body))  # noqa: S302 (scripts supply values, never the encoding)
