"""Requests of clients to one partition, on their way through the host, and their answers."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum, unique
from typing import Final, Protocol

from kvstore.cluster.ids import Index, ReplicaId
from kvstore.codec.scan import Scan, ViewAction
from kvstore.storage.state.partition_view import PartitionView


@unique
class Status(IntEnum):
    """How a section of a batch ended; the numbers are those of SectionStatus in proto/."""

    OK = 1
    NOT_LEADER = 2
    """Definite: another replica leads, or another entry took the place of the write."""
    UNAVAILABLE = 3
    """Definite: no leader, or no majority within reach."""
    OVERLOADED = 4
    """Definite: a queue is full."""
    INVALID = 5
    """Definite: it breaks a rule."""
    UNKNOWN = 6
    """A write that was proposed and not settled in time: it may have been applied."""
    BEHIND = 8
    """Definite: this replica did not catch up in time for a read that any replica may serve."""
    EXPIRED = 7
    """Definite: the view that a scan reads from is gone."""
    NO_ROOM = 9
    """It was done, but the answer does not fit in the message beside others: ask again."""
    DENIED = 10
    """Definite: its user may not do all of it; the result says what not."""


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Answer:
    """How a request ended."""

    status: Status
    result: bytes = b""
    detail: str = ""
    leader: ReplicaId | None = None
    """With NOT_LEADER: who leads, as far as it is known."""
    index: int = 0
    """With OK: the entry that was written, or the last one that a read saw applied."""
    term: int = 0
    """The term of the entry at `index`; 0: not known."""
    revision: int = 0
    """With OK: the partition's revision when this was answered."""

    def __init__(
        self,
        status: Status,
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


class Reply(Protocol):
    """Waits for the answers of one batch."""

    def settle(self, slot: int, answer: Answer) -> None:
        """Takes the answer of the request in `slot`; called once for each."""


class Request:
    """One section of a batch. It is settled exactly once, and then lets go of its payload."""

    __slots__ = ("_reply", "_slot")

    def __init__(self, reply: Reply, slot: int) -> None:
        self._reply: Reply | None = reply
        self._slot = slot

    @property
    def slot(self) -> int:
        """The place of its section."""
        return self._slot

    @property
    def is_settled(self) -> bool:
        """Whether it was answered or abandoned."""
        return self._reply is None

    def settle(self, answer: Answer) -> None:
        """Answers it, unless that has happened already."""
        reply, self._reply = self._reply, None
        self._release()
        if reply is not None:
            reply.settle(self._slot, answer)

    def abandon(self) -> None:
        """Nobody waits for it any more."""
        self._reply = None
        self._release()

    def _release(self) -> None:
        """Lets go of the payload: the request may stay in a list until its deadline."""


class WriteRequest(Request):
    """A command to replicate and apply."""

    __slots__ = ("command", "is_proposed")

    def __init__(self, reply: Reply, slot: int, command: bytes) -> None:
        super().__init__(reply, slot)
        self.command = command
        self.is_proposed = False
        """From here on its outcome is open until it is applied or loses its place."""

    def _release(self) -> None:
        self.command = b""


@dataclass(slots=True)
class Excuses:
    """What a read knows of the transactions that hold its keys."""

    index: int
    """The last applied entry when the read began to ask. Later holds cannot have committed then."""
    revision: int
    """The partition's revision then."""
    intents: dict[bytes, int] = field(default_factory=dict)
    """By transaction: the hold with which it had not committed."""
    unknown: int = 0
    """How many of them are still being asked about."""


class ReadRequest(Request):
    """Keys to look up (`keys`) or a range to scan (`scan`), linearizably."""

    __slots__ = ("excuses", "is_atomic", "keys", "scan", "user", "view", "wants_ttls")

    def __init__(self, reply: Reply, slot: int, question: list[bytes] | Scan) -> None:
        super().__init__(reply, slot)
        self.keys: list[bytes] = question if isinstance(question, list) else []
        self.scan: Scan | None = question if isinstance(question, Scan) else None
        self.is_atomic = self.scan is not None
        """The answer shows one moment. Otherwise each key may have a moment of its own."""
        self.user = ""
        """The user who is charged for a view that the scan opens."""
        self.view: PartitionView | None = None
        """Where the scan goes on, if it takes several rounds to find a key."""
        self.wants_ttls = False
        """The client wants only how long each record has left to live: SECTION_KIND_LIFETIMES."""
        self.excuses: Excuses | None = None
        """None: no transaction over several partitions was in its way."""

    @property
    def goes_on(self) -> bool:
        """Whether it reads from a view that was opened before, no matter who leads now."""
        return self.scan is not None and self.scan.view_action > ViewAction.OPEN

    def _release(self) -> None:
        self.keys = []
        self.scan = None
        self.view = None


class TransactionsRead(ReadRequest):
    """What the partition knows of some transactions over several partitions."""

    __slots__ = ("names", "partitions")

    def __init__(self, reply: Reply, slot: int, names: list[bytes], *, partitions: int = 0) -> None:
        """`names` are their ids, or the keys that they may hold: then `partitions` is the number of
        partitions that the cluster has."""
        super().__init__(reply, slot, [])
        self.names = names
        self.partitions = partitions


class SessionRead(ReadRequest):
    """Keys to look up, or a range to scan, in a state that has applied `min_index`."""

    __slots__ = ("min_index",)

    def __init__(
        self, reply: Reply, slot: int, question: list[bytes] | Scan, min_index: Index
    ) -> None:
        super().__init__(reply, slot, question)
        self.min_index: Final = min_index


class StaleRead(ReadRequest):
    """Keys to look up, or a range to scan, in a state that lacks only what was committed within
    `max_staleness_s` before the read came in."""

    __slots__ = ("age_ms", "came_s", "max_staleness_s", "min_index")

    def __init__(
        self, reply: Reply, slot: int, question: list[bytes] | Scan, max_staleness_s: float
    ) -> None:
        super().__init__(reply, slot, question)
        self.max_staleness_s: Final = max_staleness_s
        self.came_s = 0.0
        """By this node's clock; set when it comes in."""
        self.min_index: Index | None = None
        """Once the state is new enough: all that was committed `age_ms` before the read came in is
        at or below this index."""
        self.age_ms = 0


LevelRead = SessionRead | StaleRead
