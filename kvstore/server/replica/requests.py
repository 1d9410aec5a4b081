"""Client requests to one partition, as they pass through the host, and their responses."""

from dataclasses import dataclass, field
from enum import IntEnum, unique
from typing import Final, Protocol

from kvstore.cluster.ids import Index, ReplicaId
from kvstore.codec.scan import Scan, ViewAction
from kvstore.server.storage.state.partition_view import PartitionView


@unique
class SectionStatus(IntEnum):
    """The outcome of a request to one partition. The numbers match SectionStatus in proto/.

    A *definite* status guarantees that the request had no effect.
    """

    OK = 1
    NOT_LEADER = 2
    """Definite: another replica leads, or another entry replaced the write in the log."""
    UNAVAILABLE = 3
    """Definite: there is no leader, or no majority is reachable."""
    OVERLOADED = 4
    """Definite: a queue is full."""
    INVALID = 5
    """Definite: the request is invalid."""
    UNKNOWN = 6
    """A write was proposed, but its outcome was not known in time: it may have been applied."""
    BEHIND = 8
    """Definite: this replica did not catch up in time for a session or stale read."""
    EXPIRED = 7
    """Definite: the view that a scan reads from is gone."""
    NO_ROOM = 9
    """The request succeeded, but its response did not fit in the message. The client must retry."""
    DENIED = 10
    """Definite: the user lacks a permission, which the result names."""
    READ_ONLY = 11
    """Definite: the operations that the result names write read-only keys. Sent as DENIED with a
    flag."""
    ASK_LEADERS = 12
    """Definite: this node does not serve the merged scan, for the reason in the result."""


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class SectionResult:
    """The response to one section: the part of a client's call that concerns one partition."""

    status: SectionStatus
    result: bytes = b""
    detail: str = ""
    leader: ReplicaId | None = None
    """With NOT_LEADER: the leader, if known."""
    index: int = 0
    """With OK: the log index of a write, or the applied index that a read saw."""
    term: int = 0
    """The term of the entry at `index`; 0 if unknown."""
    revision: int = 0
    """With OK: the partition's revision at the time of the response."""

    def __init__(
        self,
        status: SectionStatus,
        result: bytes = b"",
        detail: str = "",
        leader: ReplicaId | None = None,
        index: int = 0,
        term: int = 0,
        revision: int = 0,
    ) -> None:
        self.status = status
        self.result = result
        self.detail = detail
        self.leader = leader
        self.index = index
        self.term = term
        self.revision = revision


class ResponseSink(Protocol):
    """Collects the responses to the requests of one batch."""

    def settle(self, slot: int, result: SectionResult) -> None:
        """Receives the response to the request in `slot`. Called once per slot."""


class Request:
    """The part of a batch that concerns one partition. A request is settled (answered or abandoned)
    exactly once, and then releases its payload."""

    __slots__ = ("_reply", "_slot", "expiry_tick", "waits_for_disk")

    def __init__(self, reply: ResponseSink, slot: int) -> None:
        self._reply: ResponseSink | None = reply
        self._slot = slot
        self.expiry_tick = 0
        """The tick at which the request fails; 0 until admission control has set it."""
        self.waits_for_disk = False
        """Whether the request is held back until the node has read from a slow disk."""

    @property
    def slot(self) -> int:
        """The position of this request in its batch."""
        return self._slot

    @property
    def is_settled(self) -> bool:
        """Whether the request was answered or abandoned."""
        return self._reply is None

    def settle(self, result: SectionResult) -> None:
        """Responds with `result`, unless the request is already settled."""
        reply, self._reply = self._reply, None
        self._release()
        if reply is not None:
            reply.settle(self._slot, result)

    def abandon(self) -> None:
        """Settles the request without a response, because the caller has gone."""
        self._reply = None
        self._release()

    def _release(self) -> None:
        """Releases the payload, since the request may stay in a list for a while."""


class WriteRequest(Request):
    """A client's write to one partition: an encoded command to replicate and apply."""

    __slots__ = ("command", "is_prefetched", "is_proposed", "queued_behind")

    def __init__(self, reply: ResponseSink, slot: int, command: bytes) -> None:
        super().__init__(reply, slot)
        self.command = command
        self.is_prefetched = False
        """Whether the records of the command's keys were read ahead, or found in the cache."""
        self.is_proposed = False
        """Whether the write was proposed. If so, its outcome is unknown until its entry is applied
        or replaced."""
        self.queued_behind: tuple[int, set[bytes]] | None = None
        """While this bulk write heads the queue: the number of writes that keep their order, itself
        included, and their clients (bulk_writes.py)."""

    def _release(self) -> None:
        self.command = b""
        self.queued_behind = None


@dataclass(slots=True)
class IntentChecks:
    """Tracks one read's status checks on transactions with pending writes (intents) on its keys.

    The read may ignore an intent once a check has shown that its transaction had not committed.
    """

    index: int
    """The applied index when the read began its status checks. The transactions of later intents
    had not committed by then."""
    uncommitted: dict[bytes, int] = field(default_factory=dict)
    """The log index of each intent whose transaction was found uncommitted, by transaction id."""
    pending: int = 0
    """The number of transaction status checks still pending."""
    outline: list[object] | None = None
    """For a read of TTLs, what its keys and their intents were at `index`."""


class ReadRequest(Request):
    """A linearizable read of some keys (`keys`) or of a range (`scan`)."""

    __slots__ = ("intent_checks", "is_atomic", "keys", "scan", "user", "view", "wants_ttls")

    def __init__(self, reply: ResponseSink, slot: int, query: list[bytes] | Scan) -> None:
        super().__init__(reply, slot)
        self.keys: list[bytes] = query if isinstance(query, list) else []
        self.scan: Scan | None = query if isinstance(query, Scan) else None
        self.is_atomic = self.scan is not None
        """Whether all keys must be read at one point in time, rather than independently."""
        self.user = ""
        """The user who is charged for a view that the scan opens, or whose snapshot is read."""
        self.view: PartitionView | None = None
        """The view in which a scan continues if it needs several rounds to find a key."""
        self.wants_ttls = False
        """Whether the client wants only the remaining TTLs (SECTION_KIND_LIFETIMES)."""
        self.intent_checks: IntentChecks | None = None
        """The intents that the read may ignore; None until the read meets an intent."""

    @property
    def continues_scan(self) -> bool:
        """Whether this read continues a scan on a snapshot that is already open, and so needs no
        leadership."""
        return self.scan is not None and self.scan.view_action > ViewAction.OPEN

    def _release(self) -> None:
        self.keys = []
        self.scan = None
        self.view = None


class TransactionsRead(ReadRequest):
    """Looks up the status of multi-partition transactions, or the transactions that lock keys."""

    __slots__ = ("names", "partitions")

    def __init__(
        self, reply: ResponseSink, slot: int, names: list[bytes], *, partitions: int = 0
    ) -> None:
        """Creates a request to look up transactions, either by id or by locked key.

        `names` holds either transaction ids or keys. For a key, the request looks up the
        transaction that has locked it, and `partitions` must then be the cluster's number of
        partitions.
        """
        super().__init__(reply, slot, [])
        self.names = names
        self.partitions = partitions


class SnapshotRead(ReadRequest):
    """A read of keys or a range, from this node's part of a snapshot of the cluster."""

    __slots__ = ("snapshot_id",)

    def __init__(
        self, reply: ResponseSink, slot: int, query: list[bytes] | Scan, snapshot_id: int
    ) -> None:
        super().__init__(reply, slot, query)
        self.snapshot_id: Final = snapshot_id


class MergedScan(ReadRequest):
    """A linearizable scan of all partitions (reads/merged_scans.py)."""

    __slots__ = ("partition",)

    def __init__(self, reply: ResponseSink, slot: int, scan: Scan) -> None:
        super().__init__(reply, slot, scan)
        self.partition = 0
        """The partition that the section names, whose position the response repeats."""


class SessionRead(ReadRequest):
    """A read of keys or a range, from a state that has applied at least `min_index`."""

    __slots__ = ("min_index",)

    def __init__(
        self, reply: ResponseSink, slot: int, query: list[bytes] | Scan, min_index: Index
    ) -> None:
        super().__init__(reply, slot, query)
        self.min_index: Final = min_index


class StaleRead(ReadRequest):
    """A read of keys or a range, from a state at most `max_staleness_s` old on arrival."""

    __slots__ = ("age_ms", "arrived_s", "max_staleness_s", "min_index")

    def __init__(
        self, reply: ResponseSink, slot: int, query: list[bytes] | Scan, max_staleness_s: float
    ) -> None:
        super().__init__(reply, slot, query)
        self.max_staleness_s: Final = max_staleness_s
        self.arrived_s = 0.0
        """The arrival time, on this node's clock."""
        self.min_index: Index | None = None
        """The lowest applied index that is fresh enough, once known: every entry committed up to
        `age_ms` before the read arrived is at or below this index."""
        self.age_ms = 0


FollowerRead = SessionRead | StaleRead
