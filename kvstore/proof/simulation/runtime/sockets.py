"""The sending side of a simulated TCP connection, which decides when a message has left.

On a plain route, every message leaves at once. On a route with a thin link, packet loss or an MTU
black hole, bytes leave in slices, in order, and a slice that is not acknowledged holds up all that
follow. `network.py` then decides when a message that has left arrives.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.proof.simulation.runtime.kernel import Callback
from kvstore.proof.simulation.runtime.network import SimulatedNetwork
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop

SLICE_BYTES: Final = 16 << 10
"""Connections take turns on a thin link, with this many bytes each."""
RETRANSMIT_S_MIN: Final = 0.2
_RETRANSMIT_S_MAX: Final = 3.2
"""TCP's retransmission timeout doubles with each loss in a row."""


@dataclass(slots=True, eq=False)
class Outgoing:
    """A message that has not left completely."""

    unsent_bytes: int
    on_sent: Callback
    on_slice_sent: Callback | None


class SimulatedSocket:
    """Sends the messages of one process along `route`, a list of machines that begins with its own.

    All callbacks run outside the process, even while it is paused.
    """

    def __init__(self, network: SimulatedNetwork, loop: ProcessLoop, route: Sequence[str]) -> None:
        self._network = network
        self._loop = loop
        self._route = network.route(route)
        self._overtaking: deque[Outgoing] = deque()
        self._in_order: deque[Outgoing] = deque()
        self._is_busy = False
        self._is_closed = False
        self.unsent_bytes = 0
        self.on_drained: Callback | None = None
        """Called when the last message that had to wait has left."""
        self.on_stalled: Callable[[float], None] | None = None
        """Called at each retransmission, with the seconds for which no byte was acknowledged."""

    def write(
        self,
        size: int,
        on_sent: Callback,
        *,
        overtakes: bool = False,
        on_slice_sent: Callback | None = None,
    ) -> Outgoing | None:
        """Sends a message of `size` bytes, and calls `on_sent` when its last byte has left.

        With `overtakes`, the message waits only for the current slice and for other such messages.
        `on_slice_sent` is called for each slice but the last. Returns the message for `withdraw`,
        or None if it does not have to wait.
        """
        if self._is_closed:
            return None
        if not self._is_busy and self._route.is_plain:
            self._route.count(size)
            on_sent()
            return None
        message = Outgoing(size, on_sent, on_slice_sent)
        (self._overtaking if overtakes else self._in_order).append(message)
        self.unsent_bytes += size
        if not self._is_busy:
            self._send_slice()
        return message

    def withdraw(self, message: Outgoing | None) -> None:
        """Drops the rest of a message that does not overtake, as the reset of its stream does."""
        if message is not None and message in self._in_order:
            self._in_order.remove(message)
            self.unsent_bytes -= message.unsent_bytes

    def close(self) -> None:
        """Drops all messages that have not left, and any later ones."""
        self._is_closed = True
        self._overtaking.clear()
        self._in_order.clear()

    def _send_slice(self) -> None:
        """Takes the next slice from the waiting messages, and transmits it."""
        self._is_busy = True
        size = 0
        callbacks: list[Callback] = []
        for queue in (self._overtaking, self._in_order):
            while queue and size < SLICE_BYTES:
                message = queue[0]
                part = min(message.unsent_bytes, SLICE_BYTES - size)
                message.unsent_bytes -= part
                size += part
                if not message.unsent_bytes:
                    callbacks.append(queue.popleft().on_sent)
                elif message.on_slice_sent is not None:
                    callbacks.append(message.on_slice_sent)
        self._transmit(size, callbacks, 0.0)

    def _transmit(self, size: int, callbacks: list[Callback], stalled_s: float) -> None:
        """Makes one attempt to transmit a slice that has already waited for `stalled_s`."""
        if stalled_s and self.on_stalled is not None and not self._is_closed:
            self.on_stalled(stalled_s)
        if self._is_closed or self._loop.is_dead:
            return
        kernel, route = self._loop.kernel, self._route
        if route.loses(size, is_repeated=stalled_s > 0):
            wait_s = min(stalled_s + RETRANSMIT_S_MIN, _RETRANSMIT_S_MAX)
            kernel.schedule_after(
                wait_s, lambda: self._transmit(size, callbacks, stalled_s + wait_s)
            )
        else:
            kernel.schedule_after(route.occupy(size), lambda: self._on_slice_sent(size, callbacks))

    def _on_slice_sent(self, size: int, callbacks: list[Callback]) -> None:
        if self._is_closed or self._loop.is_dead:
            return
        self.unsent_bytes -= size
        for callback in callbacks:
            callback()
        if self._overtaking or self._in_order:
            self._send_slice()
            return
        self._is_busy = False
        if self.on_drained is not None:
            self.on_drained()
