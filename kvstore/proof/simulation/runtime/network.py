"""The network between simulated machines: what arrives, when, and how often.

There are two kinds of traffic. Message batches (*rounds*) between peers may be lost, duplicated,
delayed and reordered, because the transport interface promises nothing. *Streams* carry the calls
of clients. Their data arrives at most once, is delayed by packet loss, and waits for a cut to heal.
A stream breaks if its data stays undelivered for too long.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from math import log
from random import Random
from typing import Final

from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Callback, Kernel

Deliver = Callback
LinkKey = tuple[str, str]
"""A source and a target machine. The opposite direction is a separate link."""

STREAM_TIMEOUT_S: Final = 5.0
"""A stream breaks when its data stays undelivered for this long (TCP_USER_TIMEOUT)."""
_RESEND_S_MIN: Final = 0.2
_RESEND_S_MAX: Final = 1.0
"""The extra delay of a stream packet that must be retransmitted."""
DELAY_S_MAX: Final = 3.0
"""The maximum delay of one packet, however slow its link is."""
_LONG_DELAY_SHARE: Final = 0.2
_LOOPBACK_S: Final = 0.00002
_LOSS_EPSILON: Final = 1e-6
"""Adding and then subtracting loss rates leaves a rounding error below this."""


@dataclass(slots=True)
class NetworkConditions:
    """The baseline conditions of all links. Times are in seconds."""

    delay_s_min: float = 0.0002
    delay_s_mean: float = 0.0005
    """The mean of the exponentially distributed delay above the minimum."""
    loss: float = 0.0
    """Share of peer message batches that are lost, and of stream packets that are retransmitted."""
    duplication: float = 0.0
    """Share of peer message batches that arrive twice."""
    reordering: float = 0.0
    """Share of peer message batches that are delayed so that later batches overtake them."""


@dataclass(slots=True)
class LinkState:
    """The delay and the current faults of the link from one machine to another."""

    distance_s: float = 0.0
    """A fixed extra delay. It is not a fault: routes differ, even between the two directions."""
    cuts: int = 0
    """The number of faults that currently cut the link."""
    slowness: float = 1.0
    """The factor by which delays are multiplied."""
    loss: float = 0.0
    """Added to the baseline loss rate."""
    changed_ns: int = 0
    """When a fault last changed the link."""
    rounds: int = 0
    """How many peer message batches were sent on the link."""
    last_arrival_s: float = 0.0
    waiting: list[_BlockedPacket] = field(default_factory=list)

    @property
    def is_healthy(self) -> bool:
        """Whether the link is free of faults."""
        return not self.cuts and self.slowness == 1.0 and self.loss < _LOSS_EPSILON


@dataclass(slots=True)
class _BlockedPacket:
    """A stream packet that waits for its link to heal."""

    deliver: Deliver
    is_done: bool = False


class SimulatedNetwork:
    """Delivers peer messages and stream packets over links that may be cut, slow or lossy."""

    def __init__(self, kernel: Kernel, conditions: NetworkConditions) -> None:
        self._kernel = kernel
        self._random: Random = kernel.random("network")
        self.conditions = conditions
        self._links: dict[LinkKey, LinkState] = {}

    def link(self, source: str, target: str) -> LinkState:
        """Returns the mutable state of a link. Use `cut` and `heal` to change its cuts."""
        state = self._links.get((source, target))
        if state is None:
            state = self._links[source, target] = LinkState()
        return state

    # Faults

    def cut(self, source: str, target: str) -> None:
        """Blocks this direction until `heal` has been called as often as `cut`."""
        state = self.link(source, target)
        state.cuts += 1
        state.changed_ns = self._kernel.now_ns

    def heal(self, source: str, target: str) -> None:
        """Undoes one cut.

        After the last cut, waiting stream packets are resent with random delays.
        """
        state = self.link(source, target)
        state.cuts -= 1
        state.changed_ns = self._kernel.now_ns
        if state.cuts:
            return
        waiting, state.waiting = state.waiting, []
        for each in waiting:
            delay_s = self._random.uniform(0, _RESEND_S_MAX)
            self._kernel.schedule_after(delay_s, lambda each=each: self._retransmit(state, each))  # type: ignore[misc]

    def degrade(self, link: LinkKey, slowness: float, loss: float) -> None:
        """Makes a link slower and lossier, until `restore` gets the same arguments."""
        state = self.link(*link)
        state.slowness *= slowness
        state.loss += loss
        state.changed_ns = self._kernel.now_ns

    def restore(self, link: LinkKey, slowness: float, loss: float) -> None:
        """Undoes a call of `degrade` with the same arguments."""
        state = self.link(*link)
        state.slowness /= slowness
        state.loss -= loss
        state.last_arrival_s = 0.0
        state.changed_ns = self._kernel.now_ns

    # Traffic

    def send_round(self, source: str, target: str, deliver: Deliver) -> str:
        """Sends a batch of messages from one node to another. The batch may be lost.

        Returns a label for the trace, such as "lost", or "" for a normal delivery.
        """
        state = self.link(source, target)
        state.rounds += 1
        if state.cuts:
            return "cut"
        random, conditions = self._random, self.conditions
        loss = conditions.loss + state.loss
        if loss and random.random() < loss:
            return "lost"
        delivery = ""
        now_s = self._kernel.now_ns / NS_PER_S
        arrival_s = now_s + self._delay_s(state)
        if conditions.reordering and random.random() < conditions.reordering:
            arrival_s += self._extra_delay_s(state)
            delivery = "held back"
        else:
            # Preserve the sending order, as the connection between real nodes does.
            arrival_s = max(arrival_s, state.last_arrival_s)
            state.last_arrival_s = arrival_s
        self._kernel.schedule_after(arrival_s - now_s, deliver)
        if conditions.duplication and random.random() < conditions.duplication:
            self._kernel.schedule_after(arrival_s - now_s + self._extra_delay_s(state), deliver)
            delivery = "repeated"
        return delivery

    def send_on_stream(
        self, source: str, target: str, deliver: Deliver, on_timeout: Deliver | None = None
    ) -> None:
        """Sends a packet of a client connection, and calls `deliver` when it arrives.

        If delivery takes too long, the packet is dropped and `on_timeout` is called, if given.
        """
        if source == target:
            self._kernel.schedule_after(_LOOPBACK_S, deliver)
            return
        state = self.link(source, target)
        if state.cuts:
            self._hold_until_healed(state, deliver, on_timeout)
            return
        delay_s = self._delay_s(state)
        loss = self.conditions.loss + state.loss
        if loss and self._random.random() < loss:
            delay_s += self._random.uniform(_RESEND_S_MIN, _RESEND_S_MAX)
        self._kernel.schedule_after(delay_s, deliver)

    def _hold_until_healed(
        self, state: LinkState, deliver: Deliver, on_timeout: Deliver | None
    ) -> None:
        waiting = _BlockedPacket(deliver)
        state.waiting.append(waiting)

        def time_out() -> None:
            if not waiting.is_done:
                waiting.is_done = True
                if on_timeout is not None:
                    on_timeout()

        def deliver_in_time() -> None:
            if not waiting.is_done:
                waiting.is_done = True
                deliver()

        waiting.deliver = deliver_in_time
        self._kernel.schedule_after(STREAM_TIMEOUT_S, time_out)

    def _retransmit(self, state: LinkState, waiting: _BlockedPacket) -> None:
        if state.cuts:
            state.waiting.append(waiting)
        else:
            waiting.deliver()

    def _extra_delay_s(self, state: LinkState) -> float:
        """Returns an extra delay: short, or so long that the message is obsolete on arrival."""
        if self._random.random() < _LONG_DELAY_SHARE:
            return self._random.uniform(0, DELAY_S_MAX)
        return self._delay_s(state) * 10

    def _delay_s(self, state: LinkState) -> float:
        conditions = self.conditions
        # Equivalent to expovariate(1.0).
        extra_s = -log(1.0 - self._random.random()) * conditions.delay_s_mean
        delay_s = (conditions.delay_s_min + extra_s) * state.slowness + state.distance_s
        return delay_s if delay_s < DELAY_S_MAX else DELAY_S_MAX
