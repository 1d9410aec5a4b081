"""Lets the steps of a `Client`'s transaction start in the calling thread.

A read of one key and a commit in one partition then use that thread's socket, as a get does. A step
that needs more calls `leave`, and continues on the event loop.
"""

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.key_calls import KeyDispatcher, SwitchToEventLoop
from kvstore.net.native import thread_id


class CallingThread:
    """The thread that has called `Client.run`. Without `calls`, all steps run on the event loop."""

    def __init__(self, calls: KeyDispatcher | None = None) -> None:
        """`calls` blocks the current thread for each read or write."""
        self._calls = calls
        self._id = thread_id()

    @property
    def is_current(self) -> bool:
        """Whether the code that asks is running in the calling thread."""
        return self._calls is not None and thread_id() == self._id

    def calls_or(self, dispatcher: Dispatcher) -> KeyDispatcher:
        """Returns the blocking calls in the calling thread, and `dispatcher` on the event loop."""
        return self._calls if self._calls is not None and self.is_current else dispatcher

    async def leave(self) -> None:
        """Continues the current step on the event loop, unless it is already there."""
        if self.is_current:
            await SwitchToEventLoop()


NO_THREAD = CallingThread()
