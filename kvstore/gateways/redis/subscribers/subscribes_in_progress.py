"""Keeps a message from overtaking a SUBSCRIBE that arrived first, on another connection.

Redis runs commands in their order of arrival, so libraries such as redis-py return from `subscribe`
without reading the reply. Here, SUBSCRIBE has to ask the cluster first.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, Protocol

from kvstore.gateways.redis.core.command import CommandCall, CommandFlag

WAIT_S_MAX: Final = 2.0
"""A SUBSCRIBE that has run this long holds up nobody: it may be waiting through an outage."""
_PUBLISHING: Final = ("PUBLISH", "SPUBLISH", "PUBSUB", "EVAL", "FCALL")
"""How the names of the commands begin that may publish, or count subscribers."""


class Input(Protocol):
    """The input of a connection."""

    received_bytes: int


class _Subscribe(NamedTuple):
    position: int
    """Where the command ends in the input of its connection."""
    deadline_s: float
    end: asyncio.Future[None]


class SubscribesInProgress:
    """The SUBSCRIBE commands of all forms that a gateway is running."""

    def __init__(self) -> None:
        self.by_connection: dict[Input, _Subscribe] = {}

    @contextmanager
    def running(self, connection: Input, position: int) -> Iterator[None]:
        """Registers the command that ends at `position` in the input of `connection`."""
        loop = asyncio.get_running_loop()
        subscribe = _Subscribe(position, loop.time() + WAIT_S_MAX, loop.create_future())
        self.by_connection[connection] = subscribe
        try:
            yield
        finally:
            del self.by_connection[connection]
            subscribe.end.set_result(None)

    async def wait(self) -> None:
        """Waits for the running commands, and for those that have arrived right behind them."""
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + WAIT_S_MAX
        for connection, arrived in [(each, each.received_bytes) for each in self.by_connection]:
            # A connection begins its next command before this task wakes.
            while (each := self.by_connection.get(connection)) and each.position <= arrived:
                if (left_s := min(deadline_s, each.deadline_s) - now_s()) <= 0:
                    break
                await asyncio.wait((each.end,), timeout=left_s)


def concerns_subscribers(call: CommandCall, *, writes_notify: bool) -> bool:
    """Returns whether `call` may publish a message or a notification, or count subscribers."""
    command = call.command
    return command.name.startswith(_PUBLISHING) or (
        writes_notify and CommandFlag.WRITE in command.flags
    )
