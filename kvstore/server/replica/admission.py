"""Admission control: limits the requests in flight on a node, and times them out.

A request that cannot be served is refused at once, with a definite error. An admitted request is
answered no later than its deadline, before the caller gives up.

No caller can use up the whole capacity. A connection or a partition may have no more in flight than
remains free for others (dynamic thresholds: Choudhury and Hahne, "Dynamic queue length thresholds
for shared-memory packet switches", 1998). One greedy caller gets half of the capacity, three get a
quarter each, and an equal share stays free for the next caller.

A response before the deadline tells the caller whether its write may have been applied, which a
timeout could not.
"""

from dataclasses import dataclass
from typing import Final

from kvstore.cluster.errors import NO_MAJORITY_ADVICE, OVERLOADED
from kvstore.cluster.ids import META_GROUP, ReplicaId, replica_of
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.quorum import is_majority
from kvstore.server.replica.replica import NO_REPLICA, Replica
from kvstore.server.replica.requests import Request, SectionResult, SectionStatus, WriteRequest

DRAIN_TICKS_MAX: Final = 20
"""The longest retry delay that a refused caller is given."""
PARTITION_REQUESTS_MIN: Final = 64
"""A partition with fewer requests in flight is never refused for exceeding its share."""
_PEERS_PER_GROUP: Final = 4
"""Checking the voters of one group costs about as much as checking this many peers."""
_KEPT_TICKS_MAX: Final = 40
"""A settled request is forgotten within this many ticks, however far away its expiry is."""
_RATE_WEIGHT: Final = 1 / 8
"""The weight of the last tick in the moving average of the completion rate."""

STOPPED: Final = SectionResult(
    SectionStatus.UNAVAILABLE, detail="this node has stopped participating"
)


@dataclass(frozen=True, slots=True)
class AdmissionLimits:
    """Limits on the unanswered requests of one node."""

    requests_max: int = 16_384
    bytes_max: int = 64 << 20


_UNCOMMITTED: Final = SectionResult(
    SectionStatus.UNKNOWN,
    detail="the write timed out while it was being replicated: it may be applied",
)
_UNKNOWN_AT_DISK: Final = SectionResult(
    SectionStatus.UNKNOWN,
    detail="the write timed out while the node waited for its disk: it may be applied",
)
_STALLED: Final = SectionResult(
    SectionStatus.UNAVAILABLE,
    detail="the node's disk cannot keep up with the writes, and requests wait until flushes and"
    " compactions have caught up: write more slowly, or use a faster disk",
)
_OVERLOADED: Final = SectionResult(
    SectionStatus.UNAVAILABLE, detail=f"{OVERLOADED}, and the request timed out in a queue"
)
_NO_MAJORITY: Final = SectionResult(
    SectionStatus.UNAVAILABLE, detail="no majority answered in time"
)
_DISK_TOO_SLOW: Final = SectionResult(
    SectionStatus.UNAVAILABLE,
    detail="the node could not read the data from its disk in time: allow a longer timeout, or read"
    " less at once",
)


@dataclass(slots=True)
class _ConnectionUsage:
    """The requests and bytes that one connection has in flight."""

    requests: int = 0
    bytes: int = 0


class Admission:
    """Counts and expires requests in flight, and checks whether a quorum is reachable.

    Time is measured in ticks.
    """

    def __init__(
        self, me: ReplicaId, contacts: PeerContacts, limits: AdmissionLimits, config: RaftConfig
    ) -> None:
        self.me: Final = me
        """The id of this node's replicas."""
        self._contacts = contacts
        self.limits = limits
        self._silence_ticks_max = config.election_ticks_min
        self._majority_within_ticks = 2 * config.heartbeat_ticks + 2
        """A majority counts as reachable if it was heard from within this many ticks."""
        self.requests = 0
        """The number of requests in flight."""
        self.bytes = 0
        """The total size of the requests in flight."""
        # Only connections with requests in flight have an entry.
        self._usage: dict[str, _ConnectionUsage] = {}
        self._completed = 0
        """The number of requests completed since the last tick."""
        self._completion_rate = 0.0
        """The moving average of requests completed per tick."""
        self._ticks = 0
        # By the tick of their next check; settled requests hold no payload while they stay here.
        self._expiring: dict[int, list[Request]] = {}

    def admit(self, peer: str, requests: int, size: int) -> str | None:
        """Admits a batch of requests from the connection `peer`, or returns why it is refused.

        Returns None on success. `requests` is the number of requests, and `size` their total bytes.
        A batch is always admitted if nothing else is in flight.
        """
        limits = self.limits
        usage = self._usage.get(peer)
        if self.requests and self.requests + requests > limits.requests_max:
            return f"{self.requests} requests are under way; the limit is {limits.requests_max}"
        if self.requests and self.bytes + size > limits.bytes_max:
            return f"{self.bytes} bytes are under way; the limit is {limits.bytes_max}"
        if usage is None:
            usage = self._usage[peer] = _ConnectionUsage()
        elif (
            usage.requests + requests > limits.requests_max - self.requests
            or usage.bytes + size > limits.bytes_max - self.bytes
        ):
            return (
                f"{usage.requests} requests, {usage.bytes} bytes, of this connection are under way,"
                f" and with this batch it would have more than is left for others, of"
                f" {limits.requests_max} requests and {limits.bytes_max} bytes in all"
            )
        usage.requests += requests
        usage.bytes += size
        self.requests += requests
        self.bytes += size
        return None

    def release(self, peer: str, requests: int, size: int) -> None:
        """Releases the capacity that `admit` reserved for a batch."""
        usage = self._usage[peer]
        usage.requests -= requests
        usage.bytes -= size
        if not usage.requests and not usage.bytes:
            del self._usage[peer]
        self.requests -= requests
        self.bytes -= size
        self._completed += requests

    def exceeds_share(self, replica: Replica) -> bool:
        """Whether the partition of `replica` uses more than its share of the node's capacity.

        That is the case if the partition has more requests in flight than the node has room for
        new requests. It happens when a partition loses its majority, because its requests then
        pile up until they time out.
        """
        in_flight = replica.requests
        return in_flight >= PARTITION_REQUESTS_MIN and (
            in_flight > self.limits.requests_max - self.requests
        )

    def drains_in_ticks(self) -> int:
        """Estimates the ticks until half of the requests in flight complete, at the recent rate.

        The result, from 1 to DRAIN_TICKS_MAX, is the retry delay for refused callers.
        """
        half = (self.requests + 1) // 2
        if half >= self._completion_rate * DRAIN_TICKS_MAX:
            return DRAIN_TICKS_MAX
        return max(1, round(half / self._completion_rate))

    def expire_in(self, request: Request, ticks: int) -> None:
        """Fails `request` after `ticks` ticks, unless it has been answered by then."""
        tick = self._ticks + max(1, ticks)
        request.expiry_tick = min(tick, request.expiry_tick or tick)
        self._expiring.setdefault(min(tick, self._ticks + _KEPT_TICKS_MAX), []).append(request)

    def tick(
        self, *, is_disk_busy: bool = False, is_stalled: bool = False, is_overloaded: bool = False
    ) -> None:
        """Advances time, and fails the requests that expire.

        `is_disk_busy` says that the node waits for reads, behind which requests may be queued.
        `is_stalled` says that the engine is in a write stall, which also holds up reads.
        """
        self._ticks += 1
        self._completion_rate += (self._completed - self._completion_rate) * _RATE_WEIGHT
        self._completed = 0
        for request in self._expiring.pop(self._ticks, ()):
            if request.is_settled:
                continue
            if request.expiry_tick > self._ticks:
                self.expire_in(request, request.expiry_tick - self._ticks)
            elif isinstance(request, WriteRequest) and request.is_proposed:
                request.settle(_UNKNOWN_AT_DISK if is_disk_busy or is_stalled else _UNCOMMITTED)
            elif is_stalled:
                request.settle(_STALLED)
            elif request.waits_for_disk or is_disk_busy:
                request.settle(_DISK_TOO_SLOW)
            else:
                request.settle(_OVERLOADED if is_overloaded else _NO_MAJORITY)

    def not_leader_result(self, replica: Replica | None) -> SectionResult:
        """Returns the error response for a request that reached a node that is not the leader.

        It names the leader if a live one is known. `replica` is None if this node has no replica.
        """
        if replica is None:
            return NO_REPLICA
        leader = replica.leader
        if leader is not None and not self.is_silent(leader):
            return SectionResult(SectionStatus.NOT_LEADER, leader=leader)
        voters = replica.voters
        reached = self._contacts.count_reachable(
            map(replica_of, voters), self._silence_ticks_max + 1
        )
        name = "the meta group" if replica.group == META_GROUP else "the partition"
        detail = f"this node knows no leader of {name}; {reached} of {len(voters)} replicas answer"
        if 0 < 2 * reached <= len(voters):
            detail += f": {NO_MAJORITY_ADVICE}"
        return SectionResult(SectionStatus.UNAVAILABLE, detail=detail)

    def silence_ticks(self, peer: ReplicaId) -> int:
        """Returns the ticks since `peer` was last heard from; 0 for this node."""
        return 0 if peer == self.me else self._contacts.silent_ticks(peer)

    def is_silent(self, peer: ReplicaId) -> bool:
        """Whether `peer` has been silent for so long that it may be down."""
        return self.silence_ticks(peer) > self._silence_ticks_max

    def reaches_majority(self, replica: Replica) -> bool:
        """Whether a majority of the voters was heard from recently."""
        within_ticks = self._majority_within_ticks
        return is_majority(
            replica.core.configuration,
            lambda voter: self._contacts.is_reachable(replica_of(voter), within_ticks),
        )

    def may_all_commit(self, groups: int) -> bool:
        """Whether every peer is reachable and can store entries, so that every group may commit.

        Returns False if it is cheaper to check the voters of each of the `groups` with writes. A
        voter of the meta group has all nodes as peers.
        """
        within_ticks, contacts = self._majority_within_ticks, self._contacts
        if len(peers := contacts.peers) > _PEERS_PER_GROUP * groups:
            return False
        return all(contacts.can_store_entries(peer, within_ticks) for peer in peers)

    def may_commit(self, replica: Replica) -> bool:
        """Whether a majority of the voters was heard from recently and can store entries."""
        within_ticks = self._majority_within_ticks
        return is_majority(
            replica.core.configuration,
            lambda voter: self._contacts.can_store_entries(replica_of(voter), within_ticks),
        )

    def out_of_space_result(self, replica: Replica) -> SectionResult:
        """Returns the error response for a write that no majority has the disk space to store."""
        voters = replica.voters
        full = sum(not self._contacts.accepts_entries(replica_of(voter)) for voter in voters)
        return SectionResult(
            SectionStatus.OVERLOADED,
            detail=f"this partition is short of space or of disk bandwidth: {full} of its"
            f" {len(voters)} replicas are on disks that are full, hung or too slow, and too few of"
            " the others respond to form a majority; kvstore status says what each node needs",
        )
