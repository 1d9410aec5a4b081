"""The network between simulated machines: what arrives, when, and how often.

There are two kinds of traffic. Message batches between peers may be lost, duplicated,
delayed and reordered, because the transport interface promises nothing. *Streams* carry the calls
of clients. Their data arrives at most once, is delayed by packet loss, and waits for a cut to heal.
A stream breaks if its data stays undelivered for too long.

Both kinds first pass a socket (`sockets.py`), which a `Route` may hold up: by a thin link, by
packet loss, or by an MTU black hole.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import pairwise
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
PACKET_BYTES: Final = 1448
"""The payload of a full packet."""
_PACKET_OVERHEAD_BYTES: Final = 66
"""The headers of Ethernet, IP and TCP."""
_BLACK_HOLE_BYTES: Final = 1200
"""The largest payload that passes an MTU black hole."""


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
    bytes_per_s: float | None = None
    """The bandwidth of each machine in each direction; None if it has no limit."""


@dataclass(slots=True)
class Interface:
    """One direction of a machine's network interface, which all its connections share."""

    bytes_per_s: float | None = None
    """Its bandwidth, if that differs from the baseline."""
    busy_until_ns: int = 0
    passed_bytes: int = 0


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
    packet_loss: float = 0.0
    """Share of packets that TCP has to retransmit. Unlike `loss`, it keeps messages in order."""
    is_black_hole: bool = False
    """Whether all packets of full size are dropped."""
    added_delay_s: float = 0.0
    """The extra delay that a fault causes."""
    changed_ns: int = 0
    """When a fault last changed the link."""
    batches: int = 0
    """How many peer message batches were sent on the link."""
    sent_bytes: int = 0
    """The size of all messages and parts of messages that have left on the link."""
    packets: int = 0
    retransmitted_packets: float = 0.0
    last_arrival_s: float = 0.0
    waiting: list[_BlockedPacket] = field(default_factory=list)

    @property
    def is_healthy(self) -> bool:
        """Whether the link is free of faults."""
        is_bad = self.packet_loss or self.is_black_hole or self.added_delay_s
        return not self.cuts and self.slowness == 1.0 and self.loss < _LOSS_EPSILON and not is_bad


@dataclass(slots=True)
class _BlockedPacket:
    """A stream packet that waits for its link to heal."""

    deliver: Deliver
    is_done: bool = False


class Route:
    """The links and interfaces that a connection uses in one direction."""

    def __init__(
        self, network: SimulatedNetwork, kernel: Kernel, random: Random, machines: Sequence[str]
    ) -> None:
        self._network = network
        self._kernel = kernel
        self._random = random
        hops = [(source, target) for source, target in pairwise(machines) if source != target]
        self._links = [network.link(*hop) for hop in hops]
        self._interfaces = [
            each
            for source, target in hops
            for each in (network.interfaces(source)[0], network.interfaces(target)[1])
        ]

    @property
    def is_plain(self) -> bool:
        """Whether the route holds up no bytes, so that a message leaves at once."""
        for link in self._links:
            if link.packet_loss or link.is_black_hole:
                return False
        for interface in self._interfaces:
            if interface.bytes_per_s or self._network.conditions.bytes_per_s:
                return False
        return True

    def count(self, size: int) -> None:
        """Records that `size` bytes have left."""
        packets = size // PACKET_BYTES + 1
        for link in self._links:
            link.sent_bytes += size
            link.packets += packets
            link.retransmitted_packets += packets * link.packet_loss
        for interface in self._interfaces:
            interface.passed_bytes += size

    def loses(self, size: int, *, is_repeated: bool) -> bool:
        """Returns whether a slice of `size` bytes has to wait for a retransmission timeout.

        That takes the loss of its last packet, or of another packet and its fast retransmission.
        """
        earlier_packets = 0 if is_repeated else size // PACKET_BYTES
        for link in self._links:
            if link.cuts or (link.is_black_hole and size > _BLACK_HOLE_BYTES):
                link.packets += 1
                link.retransmitted_packets += 1
                return True
            loss = link.packet_loss
            if loss and self._random.random() > (1 - loss) * (1 - loss * loss) ** earlier_packets:
                return True
        return False

    def occupy(self, size: int) -> float:
        """Queues `size` bytes at each interface, and returns the seconds until all have passed."""
        self.count(size)
        size += _PACKET_OVERHEAD_BYTES * (size // PACKET_BYTES + 1)
        now_ns = done_ns = self._kernel.now_ns
        for interface in self._interfaces:
            bytes_per_s = interface.bytes_per_s or self._network.conditions.bytes_per_s
            if bytes_per_s:
                start_ns = max(now_ns, interface.busy_until_ns)
                interface.busy_until_ns = start_ns + int(size / bytes_per_s * NS_PER_S)
                done_ns = max(done_ns, interface.busy_until_ns)
        return (done_ns - now_ns) / NS_PER_S


class SimulatedNetwork:
    """Delivers peer messages and stream packets over links that may be cut, slow or lossy."""

    def __init__(self, kernel: Kernel, conditions: NetworkConditions) -> None:
        self._kernel = kernel
        self._random: Random = kernel.random("network")
        self.conditions = conditions
        self._links: dict[LinkKey, LinkState] = {}
        self._interfaces: dict[str, tuple[Interface, Interface]] = {}

    def link(self, source: str, target: str) -> LinkState:
        """Returns the mutable state of a link. Use `cut` and `heal` to change its cuts."""
        state = self._links.get((source, target))
        if state is None:
            state = self._links[source, target] = LinkState()
        return state

    def interfaces(self, machine: str) -> tuple[Interface, Interface]:
        """Returns the sending and the receiving side of a machine's network interface."""
        sides = self._interfaces.get(machine)
        if sides is None:
            sides = self._interfaces[machine] = Interface(), Interface()
        return sides

    def traffic(self, machine: str) -> tuple[int, int]:
        """Returns how many bytes `machine` has sent and received."""
        sending, receiving = self.interfaces(machine)
        return sending.passed_bytes, receiving.passed_bytes

    def route(self, machines: Sequence[str]) -> Route:
        """Returns the route from the first of `machines`, through the others, to the last."""
        return Route(self, self._kernel, self._random, machines)

    # Faults

    def throttle(self, machine: str, bytes_per_s: float | None) -> None:
        """Gives `machine` a bandwidth of its own in both directions, or the baseline for None."""
        for side in self.interfaces(machine):
            side.bytes_per_s = bytes_per_s

    def impair(
        self,
        link: LinkKey,
        *,
        packet_loss: float = 0.0,
        is_black_hole: bool = False,
        added_delay_s: float = 0.0,
    ) -> None:
        """Sets these faults of a link. Without keywords, it ends them."""
        state = self.link(*link)
        state.packet_loss = packet_loss
        state.is_black_hole = is_black_hole
        state.added_delay_s = added_delay_s
        state.changed_ns = self._kernel.now_ns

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

    def send_batch(self, source: str, target: str, deliver: Deliver) -> str:
        """Sends a batch of messages from one node to another. The batch may be lost.

        Returns a label for the trace, such as "lost", or "" for a normal delivery.
        """
        state = self.link(source, target)
        state.batches += 1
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

    def send_packet(self, source: str, target: str, deliver: Deliver) -> None:
        """Sends a packet that opens a connection. If it is lost, the attempt fails."""
        loss = self.link(source, target).packet_loss
        if not loss or self._random.random() >= loss:
            self.send_on_stream(source, target, deliver)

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
        delay_s = (conditions.delay_s_min + extra_s) * state.slowness
        delay_s += state.distance_s + state.added_delay_s
        return delay_s if delay_s < DELAY_S_MAX else DELAY_S_MAX
