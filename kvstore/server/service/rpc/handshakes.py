"""Orders the TLS handshakes of new connections, when more arrive than a node can make at once.

Each handshake takes milliseconds, and all clients of a restarted node reconnect at once. So the
node makes one at a time. Other nodes go first, because Raft needs their connections. Of the rest,
the newest goes first: the older ones are about to time out, and their handshakes would be wasted.
"""

import asyncio
from collections import deque
from typing import Final

WAIT_S_MAX: Final = 5.0
"""A connection that has waited this long is dropped. Its client has probably given up."""


class TlsHandshakeQueue:
    """A lock that lets one TLS handshake run at a time.

    Connections from other nodes get the lock before connections from clients. Within each
    of these two classes, the newest connection goes first.
    """

    def __init__(self) -> None:
        self._is_busy = False
        self._peers: deque[tuple[float, asyncio.Future[bool]]] = deque()
        self._clients: deque[tuple[float, asyncio.Future[bool]]] = deque()

    async def acquire(self, *, is_peer: bool) -> bool:
        """Waits until this connection may start its TLS handshake; call `release` afterwards.
        Returns False if the connection waited too long and must be dropped."""
        if not self._is_busy:
            self._is_busy = True
            return True
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[bool] = loop.create_future()
        (self._peers if is_peer else self._clients).append((loop.time(), turn))
        return await turn

    def release(self) -> None:
        """Ends the current TLS handshake's turn, and lets the next connection start its own.

        First drops the connections that have waited too long.
        """
        too_old_s = asyncio.get_running_loop().time() - WAIT_S_MAX
        for waiting in (self._peers, self._clients):
            while waiting and waiting[0][0] < too_old_s:
                _wake(waiting.popleft()[1], is_served=False)
        while waiting := self._peers or self._clients:
            if _wake(waiting.pop()[1], is_served=True):
                return
        self._is_busy = False


def _wake(turn: asyncio.Future[bool], *, is_served: bool) -> bool:
    """Wakes a waiting connection, to be served or dropped. Returns False if its task was
    cancelled."""
    if turn.done():
        return False
    turn.set_result(is_served)
    return True
