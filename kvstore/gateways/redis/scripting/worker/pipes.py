"""The worker's end of its pipes. If the gateway is gone, the worker exits, even mid-script."""

import os
import sys
from typing import Any

from kvstore.gateways.redis.scripting import messages


def send(kind: messages.WorkerMessageKind, *fields: Any) -> None:
    """Sends a message to the gateway."""
    try:
        sys.stdout.buffer.write(messages.frame(kind.value, *fields))
        sys.stdout.buffer.flush()
    except OSError:
        os._exit(0)


def receive() -> tuple[Any, ...]:
    """Waits for the gateway's next message."""
    return messages.parse(_read(int.from_bytes(_read(messages.HEADER_BYTES))))


def _read(size: int) -> bytes:
    data = sys.stdin.buffer.read(size)
    if len(data) < size:
        os._exit(0)
    return data
