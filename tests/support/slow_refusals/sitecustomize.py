"""Delays each refused connection by 2 s, as Windows does, even on 127.0.0.1. Wine does not.

Python runs this file at startup if its folder is in PYTHONPATH.
"""

import asyncio
import socket
import time
from asyncio.proactor_events import BaseProactorEventLoop
from asyncio.selector_events import BaseSelectorEventLoop

REFUSAL_S = 2.0


def delay_refusals(set_attribute=setattr):
    """Applies to blocking sockets and to asyncio's own event loops, but not to uvloop."""
    set_attribute(socket.socket, "connect", _delayed(socket.socket.connect))
    for loop_class in (BaseSelectorEventLoop, BaseProactorEventLoop):
        set_attribute(loop_class, "sock_connect", _delayed_async(loop_class.sock_connect))


def _delayed(connect):
    def connect_slowly(self, address):
        try:
            connect(self, address)
        except ConnectionRefusedError:
            timeout_s = REFUSAL_S if self.gettimeout() is None else self.gettimeout()
            time.sleep(min(timeout_s, REFUSAL_S))
            if 0 < timeout_s < REFUSAL_S:
                raise TimeoutError("timed out") from None
            raise

    return connect_slowly


def _delayed_async(connect):
    async def connect_slowly(*arguments):
        try:
            return await connect(*arguments)
        except ConnectionRefusedError:
            await asyncio.sleep(REFUSAL_S)
            raise

    return connect_slowly


if __name__ == "sitecustomize":
    delay_refusals()
