"""Measures the links between a node and the other voters of its groups.

The nodes send each other a probe with every heartbeat, in place of a keep-alive. Probes share the
connection with all other messages, and give three figures for each link:

| figure | meaning | typical cause |
| --- | --- | --- |
| round trip | the shortest of the last ten seconds, which leaves out queues | distance |
| stalls | for how long probes from the peer were held up, in the last twenty | packet loss |
| cut | nothing has arrived from the peer for four election timeouts | a firewall, a dead peer |

Each probe also carries the sender's own figures, so a node can compare its links with the links
between its peers (fitness/). All durations derive from the Raft timeouts; those above are the
defaults. The clocks of two nodes are never compared.

A busy process and a full link also hold up probes, and neither is a fault. So a node subtracts the
time in which its own ticks were overdue, and ignores stalls while both ends move data in bulk. If
only one end is busy, the node ignores only short stalls. Traffic excuses nothing on a link where
TCP keeps retransmitting more packets than a full link would drop.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from math import inf
from typing import Final

from kvstore.cluster.ids import GroupId, MemberId, NodeId, ReplicaId, member_of, replica_of
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.config import RaftConfig

# A period is the minimum election timeout.
ROUND_TRIP_PERIODS: Final = 16
STALL_PERIODS: Final = 32
CUT_PERIODS: Final = 4
STALL_PERIODS_MAX: Final = 2
"""The most that one stall counts for, so that a single outage does not make a link look lossy."""
BULK_BYTES_PER_S: Final = 256 << 10
"""From this rate on, a node's own traffic may be what fills its link."""
_RETRANSMITTED_SHARE_MAX: Final = 0.125
"""A full link drops more than this share of packets only for seconds, until TCP has slowed down."""
_RECENT_PERIODS: Final = 8
PADDING_BYTES: Final = 9000
"""Fills a packet at any common MTU, so that even an idle node finds an MTU black hole."""
_PADDING_PERIODS: Final = 8
_NOTABLE_ROUND_TRIP_PERIODS: Final = 0.04
"""A link with a shorter round trip and no fault is left out of probes."""


@dataclass(frozen=True, slots=True)
class LinkFigures:
    """What a node has measured of the link from one peer."""

    round_trip_s: float = 0.0
    """0 until it has been measured for long enough."""
    stalled_s: float = 0.0
    is_cut: bool = False


_NEARBY_S: Final = 0.003
"""Busy nodes on one network measure round trips that differ by up to this much."""
_LAGS_PER_ROUND_TRIP: Final = 4
_FAULTLESS: Final = LinkFigures()


@dataclass(frozen=True, slots=True)
class CpuFigures:
    """What a node has measured of its event loop in one period (fitness/slow_cpu.py)."""

    lag_s: float
    """How late the ticks were on average."""
    share: float
    """The CPU time of the loop's thread, as a share of the period."""


@dataclass(slots=True)
class LinkProbe:
    """A keep-alive that measures its link."""

    sender: MemberId
    to: MemberId
    number: int
    """Counts the sender's probes to this receiver, so that a gap shows a loss."""
    sent_s: float
    """The time on the sender's clock."""
    echo_s: float
    """`sent_s` of the last probe from the receiver, plus the time since its arrival; 0 if none."""
    sent_bytes_per_s: int
    received_bytes_per_s: int
    """The recent traffic on all connections of the sender."""
    is_unfit: bool
    """Whether the sender should not lead, because of its links."""
    figures: Mapping[ReplicaId, LinkFigures]
    """The notable links to the sender, by the peer at their other end."""
    padding_bytes: int = 0
    is_retransmitting: bool = False
    """Whether the sender's connection to the receiver loses many packets."""
    sync_s: float | None = None
    """How long the sender's log writes take (fitness/slow_disk.py); None if that is unknown."""
    cpu: CpuFigures | None = None
    """None if the sender has just started."""
    has_backlog: bool = False
    """Whether the sender is slow to apply committed entries (fitness/backlog.py)."""
    paused_groups: tuple[GroupId, ...] = ()
    """The groups for which the sender has no memory for more entries."""
    unfit_reason: str = ""
    """Why the sender should not lead. Peers pass it on while the sender is too slow to say so."""
    overload_ms: int = 0
    """The sender's delay while it is overloaded (overload.py), or else 0."""


@dataclass(frozen=True, slots=True)
class LinkStatus:
    """One direction of the network link between two nodes that hold a partition together."""

    sender: NodeId
    receiver: NodeId
    round_trip_ms: float = 0.0
    """The shortest round trip of the last ten seconds; 0 until it has been measured."""
    stalled_share: float = 0.0
    """The share of the last twenty seconds in which messages were held up, as by packet loss."""
    silent_s: float = 0.0
    """The time since the last message arrived."""
    fault: str = ""
    """Empty, or "cut", "lossy", "slow", "flapping" if the sender keeps going silent, or "stuck" if
    heartbeats pass but log entries do not."""
    problem: str = ""
    """The fault in words, such as "n2 -> n1 stalls 40% of the time"."""


class _Link:
    """The probes exchanged with one peer."""

    def __init__(self) -> None:
        self.sent = 0
        self.snapshot_acks = 0
        self.last: LinkProbe | None = None
        self.arrived_s = 0.0
        self.interval_s = 0.0
        """How long the peer waited before it sent `last`; the usual time if probes were lost."""
        self.overdue_s = 0.0
        """The meter's total of overdue time when `last` arrived."""
        self.round_trip_s = 0.0
        """The shortest round trip of this period; 0 if there was none."""
        self.round_trips: deque[float] = deque(maxlen=ROUND_TRIP_PERIODS)
        self.distance_s = inf
        """The shortest round trip since this node started."""
        self.stalls: deque[float] = deque([0.0], maxlen=STALL_PERIODS)
        """The stalled seconds of each period, ending with the current one."""
        self.uncut_periods = 0
        self.packets = (0, 0)
        self.losses: deque[bool] = deque([False], maxlen=STALL_PERIODS)
        """For each period, whether the connection to the peer retransmitted many packets."""
        self.is_retransmitting = False
        """Whether it did so in most periods."""

    def is_losing(self, probe: LinkProbe) -> bool:
        """Returns whether this node or the sender of `probe` retransmits many packets."""
        return self.is_retransmitting or probe.is_retransmitting


class LinkMeter:
    """Makes this node's probes, and derives the figures of its links from the peers' probes."""

    def __init__(
        self, me: ReplicaId, contacts: PeerContacts, config: RaftConfig, tick_s: float
    ) -> None:
        self.me: Final = me
        self.tick_s: Final = tick_s
        self.period_s: Final = config.election_ticks_min * tick_s
        self.is_unfit = False
        """Whether the probes say that this node should not lead."""
        self.sync_s: float | None = None
        """The time of this node's log writes, as the probes report it."""
        self.cpu: CpuFigures | None = None
        self.has_backlog = False
        self.paused_groups: tuple[GroupId, ...] = ()
        self.unfit_reason = ""
        self.overload_ms = 0
        self._contacts = contacts
        self._interval_s = config.heartbeat_ticks * tick_s
        self._cut_ticks = CUT_PERIODS * config.election_ticks_min
        self._probes_per_period = config.election_ticks_min // config.heartbeat_ticks
        self._links: dict[ReplicaId, _Link] = {}
        self._figures: dict[ReplicaId, LinkFigures] = {}
        self._ticked_s: float | None = None
        self._overdue_s = 0.0
        self._traffic: tuple[float, int, int] | None = None
        self._sent_bytes_per_s = 0
        self._received_bytes_per_s = 0

    # Measuring

    def tick(self, now_s: float) -> None:
        """Records the time of a tick, which shows for how long the process was held up."""
        self._overdue_s = self._total_overdue_s(now_s)
        self._ticked_s = now_s

    def _total_overdue_s(self, now_s: float) -> float:
        if self._ticked_s is None:
            return 0.0
        return self._overdue_s + max(0.0, now_s - self._ticked_s - self.tick_s)

    def record_traffic(self, now_s: float, sent_bytes: int, received_bytes: int) -> None:
        """Records the byte counters of this node's connections. Rates rise at once, and halve with
        each call."""
        before, self._traffic = self._traffic, (now_s, sent_bytes, received_bytes)
        if before is not None and now_s > before[0]:
            took_s = now_s - before[0]
            sent = int((sent_bytes - before[1]) / took_s)
            received = int((received_bytes - before[2]) / took_s)
            self._sent_bytes_per_s = max(sent, self._sent_bytes_per_s // 2)
            self._received_bytes_per_s = max(received, self._received_bytes_per_s // 2)

    def record_packets(self, peer: ReplicaId, sent: int, retransmitted: int) -> None:
        """Records the packet counters of the connection to the probed `peer`, once per period."""
        link = self._links[peer]
        before, link.packets = link.packets, (sent, retransmitted)
        if sent < before[0] or retransmitted < before[1]:
            before = (0, 0)  # the connection is new
        is_losing = retransmitted - before[1] > _RETRANSMITTED_SHARE_MAX * (sent - before[0])
        # A connection that has sent nothing is still waiting to retransmit.
        link.losses.append(is_losing if sent > before[0] else link.losses[-1])
        link.is_retransmitting = 2 * sum(link.losses) > STALL_PERIODS

    def begin_period(self, peers: Iterable[ReplicaId], now_s: float) -> None:
        """Ends a period of measurement, and sets the `peers` to probe in the next."""
        self._links = {peer: self._links.get(peer) or _Link() for peer in peers}
        self._figures = {}
        for peer, link in self._links.items():
            if link.round_trip_s:
                link.round_trips.append(link.round_trip_s)
                link.distance_s = min(link.distance_s, link.round_trip_s)
            link.round_trip_s = 0.0
            link.stalls.append(0.0)
            is_outdated = now_s - link.arrived_s > STALL_PERIODS * self.period_s
            if link.last is not None and is_outdated and self._contacts.is_alive(peer):
                self._links[peer] = _Link()  # the peer has stopped probing, as after a downgrade
            own = self.figures(self.me, peer)
            link.uncut_periods = 0 if own.is_cut else link.uncut_periods + 1
            is_far = own.round_trip_s > _NOTABLE_ROUND_TRIP_PERIODS * self.period_s
            if is_far or own.stalled_s or own.is_cut:
                self._figures[peer] = own

    def probe(self, peer: ReplicaId, now_s: float) -> LinkProbe | None:
        """Returns the next probe for `peer`, or None if that peer is not probed."""
        link = self._links.get(peer)
        if link is None:
            return None
        link.sent += 1
        return LinkProbe(
            member_of(self.me, 0),
            member_of(peer, 0),
            link.sent,
            now_s,
            0.0 if link.last is None else link.last.sent_s + now_s - link.arrived_s,
            self._sent_bytes_per_s,
            self._received_bytes_per_s,
            self.is_unfit,
            self._figures,
            PADDING_BYTES if self._is_padding_due(link) else 0,
            link.is_retransmitting,
            self.sync_s,
            self.cpu,
            self.has_backlog,
            self.paused_groups,
            self.unfit_reason,
            self.overload_ms,
        )

    def _is_padding_due(self, link: _Link) -> bool:
        """Whether to pad this probe. In a black hole, that blocks the connection. So no probe is
        padded while a peer is silent: a majority may then depend on the small packets that pass."""
        if link.last is None or link.sent % self._probes_per_period:
            return False
        is_suspect = max(link.stalls) >= STALL_PERIODS_MAX * self.period_s
        periods = _PADDING_PERIODS // 4 if is_suspect else _PADDING_PERIODS
        is_due = link.sent % (periods * self._probes_per_period) == 0
        return is_due and all(self._contacts.is_alive(peer) for peer in self._links)

    def on_probe(self, peer: ReplicaId, probe: LinkProbe, now_s: float) -> None:
        """Measures the link from `peer` by a probe that has just arrived."""
        link = self._links.get(peer)
        if link is None:
            return
        last, overdue_s = link.last, self._total_overdue_s(now_s)
        if last is not None and probe.number > last.number:  # else the peer may have restarted
            is_next = probe.number == last.number + 1
            expected_s = link.interval_s = (
                probe.sent_s - last.sent_s if is_next else self._interval_s
            )
            stalled_s = now_s - link.arrived_s - expected_s - (overdue_s - link.overdue_s)
            if stalled_s >= self._stall_s_min(link, probe):
                link.stalls[-1] += min(stalled_s, STALL_PERIODS_MAX * self.period_s)
        round_trip_s = now_s - probe.echo_s
        if probe.echo_s and round_trip_s > 0:
            link.round_trip_s = min(link.round_trip_s or round_trip_s, round_trip_s)
        link.last, link.arrived_s, link.overdue_s = probe, now_s, overdue_s

    def _stall_s_min(self, link: _Link, probe: LinkProbe) -> float:
        """Returns the shortest delay of `probe` that counts as a stall, given the traffic."""
        sent, received = probe.sent_bytes_per_s, self._received_bytes_per_s
        if link.is_losing(probe) or max(sent, received) < BULK_BYTES_PER_S:
            return 0.75 * self._interval_s
        return inf if min(sent, received) >= BULK_BYTES_PER_S else self.period_s

    def on_snapshot_ack(self, peer: ReplicaId) -> None:
        """Records that a part of a snapshot has reached `peer`."""
        if peer in self._links:
            self._links[peer].snapshot_acks += 1

    # Results

    def snapshot_acks(self, peer: ReplicaId) -> int:
        """Returns how many parts of snapshots `peer` has acknowledged."""
        return self._links[peer].snapshot_acks if peer in self._links else 0

    @property
    def peers(self) -> Collection[ReplicaId]:
        """The peers that this node probes."""
        return self._links.keys()

    @property
    def longest_round_trip_s(self) -> float:
        """The round trip to the most distant peer, as far as it has been measured yet."""
        shortest = [min(link.round_trips, default=0.0) for link in self._links.values()]
        return max(shortest, default=0.0)

    def is_distant(self, peer: ReplicaId) -> bool:
        """Returns whether the round trip to `peer` is much longer than that to the nearest peer,
        for another reason than the peer's load."""
        links = self._links
        probe = links[peer].last if peer in links else None
        if probe is None or probe.overload_ms:
            return False
        trips_s = {at: min(each.round_trips) for at, each in links.items() if each.round_trips}
        queued_s = 0.0 if probe.cpu is None else _LAGS_PER_ROUND_TRIP * probe.cpu.lag_s
        nearest_s = min(trips_s.values(), default=0.0)
        return trips_s.get(peer, 0.0) > 1.5 * nearest_s + _NEARBY_S + queued_s

    @property
    def live_probes(self) -> dict[ReplicaId, LinkProbe]:
        """The last probe of each live peer that sends probes."""
        return {
            peer: link.last
            for peer, link in self._links.items()
            if link.last is not None and self._contacts.is_alive(peer)
        }

    def added_delay_s(self, peer: ReplicaId) -> float:
        """Returns by how much the round trip to `peer` exceeds the shortest one ever measured."""
        link = self._links.get(peer) or _Link()
        return max(0.0, self.figures(self.me, peer).round_trip_s - link.distance_s)

    def has_just_stalled(self, peer: ReplicaId) -> bool:
        """Returns whether the link from the probed `peer` has stalled in the last few periods."""
        return any(list(self._links[peer].stalls)[-_RECENT_PERIODS:])

    def is_losing(self, peer: ReplicaId) -> bool:
        """Returns whether either end of the link to the probed `peer` retransmits many packets."""
        link = self._links[peer]
        return link.last is not None and link.is_losing(link.last)

    def last_probe(self, peer: ReplicaId) -> LinkProbe | None:
        """Returns the last probe from `peer`, or None if that peer sends none."""
        link = self._links.get(peer)
        return None if link is None else link.last

    def figures(self, receiver: ReplicaId, sender: ReplicaId) -> LinkFigures:
        """Returns what `receiver`, this node or a peer, has measured of the link from `sender`."""
        if receiver == self.me:
            link = self._links.get(sender) or _Link()
            is_measured = len(link.round_trips) == ROUND_TRIP_PERIODS
            return LinkFigures(
                min(link.round_trips) if is_measured else 0.0,
                sum(link.stalls),
                self._contacts.silent_ticks(sender) >= self._cut_ticks,
            )
        probe = self.last_probe(receiver)
        return _FAULTLESS if probe is None else probe.figures.get(sender, _FAULTLESS)

    def heartbeat_s(self, peer: ReplicaId) -> float:
        """Returns how long the probed `peer` waited before it sent its last probe."""
        return self._links[peer].interval_s

    def is_cut(self, one: ReplicaId, other: ReplicaId) -> bool:
        """Returns whether the link between two nodes is known to be cut in either direction."""
        return self.figures(one, other).is_cut or self.figures(other, one).is_cut

    def still_reaches(self, witness: ReplicaId, peer: ReplicaId) -> bool:
        """Returns whether `witness` reaches `peer`, from which this node is cut off.

        Returns False until the witness has had the time to notice if `peer` is simply dead.
        """
        link = self._links.get(witness)
        if link is None or link.last is None or link.uncut_periods <= 2 * CUT_PERIODS:
            return False
        silent_ticks = self._contacts.silent_ticks(peer)
        is_old_news = self._contacts.is_alive(peer) or silent_ticks >= 2 * self._cut_ticks
        return is_old_news and not self.is_cut(witness, peer)

    def count_cuts(self, voters: frozenset[MemberId]) -> dict[ReplicaId, int]:
        """Returns from how many of `voters` each of them is cut off. Omits the peers that send no
        probes, and those that have just come back, which others may still report as cut."""
        nodes = [replica_of(voter) for voter in voters]
        return {
            node: sum([self.is_cut(node, other) for other in nodes if other != node])
            for node in nodes
            if node == self.me
            or (self.last_probe(node) is not None and self._links[node].uncut_periods > CUT_PERIODS)
        }

    def bytes_per_s(self, node: ReplicaId) -> int:
        """Returns the recent traffic of `node`, in its busier direction."""
        if node == self.me:
            return max(self._sent_bytes_per_s, self._received_bytes_per_s)
        probe = self.last_probe(node)
        return 0 if probe is None else max(probe.sent_bytes_per_s, probe.received_bytes_per_s)

    def can_take_over(self, peer: ReplicaId) -> bool:
        """Returns True unless the last probe from `peer` says that the peer is unfit to lead, or
        hears nothing from this node. Unlike an announcement, this holds while the link stalls."""
        probe = self.last_probe(peer)
        return probe is None or not (probe.is_unfit or self.figures(peer, self.me).is_cut)
