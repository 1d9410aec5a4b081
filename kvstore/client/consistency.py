"""Consistency levels of reads (docs/use/guarantees.md), and receipts.

A *receipt* says which node served a request, and from which state. A caller that wants receipts
passes a list. The call returns its usual result, and appends one receipt for each request to a
partition. Other callers pay nothing: nodes always send this information, and the client only
decodes it on request.
"""

from asyncio import AbstractEventLoop, Future
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum, unique
from typing import Any, Final

from kvstore.codec.read_level import U64_MAX
from kvstore.codec.record import Record
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import as_number, checked_int

STALENESS_S_MAX: Final = 86_400.0


@unique
class Consistency(StrEnum):
    """The consistency levels, strongest first. Calls also accept their names as strings."""

    LINEARIZABLE = "linearizable"
    """Sees every write that was acknowledged before the read began. Served by the leader."""
    SESSION = "session"
    """Sees this client's writes, and nothing older than its earlier reads. Served by any replica.
    """
    STALE = "stale"
    """Has bounded staleness. Served by any replica. To request it, pass Stale(max_staleness_s)."""


@dataclass(frozen=True, slots=True)
class Stale:
    """A read that sees every write acknowledged more than `max_staleness_s` before it began.

    The bound has millisecond resolution. Raises InvalidArgument unless it is 0 to 86,400 seconds.
    """

    max_staleness_s: float

    def __post_init__(self) -> None:
        value = as_number(self.max_staleness_s)
        if value is None:
            kind = type(self.max_staleness_s).__name__
            raise InvalidArgument(f"max_staleness_s must be a number, not {kind}")
        if not 0 <= value <= STALENESS_S_MAX:
            raise InvalidArgument(
                f"max_staleness_s is {value}; it must be 0 to {STALENESS_S_MAX:g}"
            )


@dataclass(frozen=True, slots=True)
class Seen:
    """A session read for callers that track log indexes themselves.

    `indexes` maps each partition to the highest `Receipt.index` that the caller has seen there. The
    read sees everything up to that index; partitions that are not listed have no minimum. Raises
    InvalidArgument unless partitions and indexes are unsigned 64-bit integers.
    """

    indexes: Mapping[int, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        indexes: object = self.indexes
        if not isinstance(indexes, Mapping):
            raise InvalidArgument(f"indexes must be a mapping, not {type(indexes).__name__}")
        for partition, index in indexes.items():
            for name, number in (("partition", partition), ("index", index)):
                checked_int(f"indexes: {name}", number, 0, U64_MAX)


Level = Consistency | Stale | Seen | str
"""The type of the `consistency` argument: a level, or its name."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """Which node served a request, and at which position in the partition's history.

    A call on one key gives one receipt, even if its condition fails. `get_many` and `put_many` give
    one for each request to a partition, and scans and `count` one for each page. A transaction
    gives one for each partition, and then waits until each has applied its part. If a partition has
    not done so by the timeout, its receipt shows the state before the writes.
    """

    node: str
    """The id of the node that responded. Empty if the client's near cache served the read."""
    partition: int
    term: int
    """The Raft term of the log entry at `index`, or 0 if unknown."""
    revision: int
    """The partition's revision at the time of the read, or after the write."""
    index: int
    """For a read, the last applied log index. For a write, the log index of the write or its retry.
    """
    level: Consistency
    """The requested consistency level. Writes are always linearizable."""
    age_s: float | None = None
    """For a stale read, the maximum age of the data when the request arrived, in seconds."""


@dataclass(frozen=True, slots=True)
class Answer:
    """The result of `read`: the record, and a receipt for the read.

    The receipt says which node served the read, and how up to date its data was. The answer is
    true if the key exists.
    """

    record: Record | None
    """The record, or None if the key does not exist."""
    receipt: Receipt

    def __bool__(self) -> bool:
        return self.record is not None

    @property
    def value(self) -> bytes | None:
        """The record's value, or None if the key does not exist."""
        return None if self.record is None else self.record.value


class ReceiptFuture[T](Future[T]):
    """The future of an operation whose caller also wants to know who served it (a receipt)."""

    __slots__ = ("receipts",)

    def __init__(self, receipts: list[Receipt], loop: AbstractEventLoop) -> None:
        super().__init__(loop=loop)
        self.receipts = receipts


def append_receipt(futures: Iterable[Future[Any]], receipt: Receipt) -> None:
    """Gives `receipt` to the callers that wait for `futures` and asked which node served them.

    Callers that share a list of receipts get it only once.
    """
    for future in futures:
        if isinstance(future, ReceiptFuture) and not future.done():
            receipts = future.receipts
            if not receipts or receipts[-1] is not receipt:
                receipts.append(receipt)


def checked_receipts(receipts: object) -> list[Receipt] | None:
    """Returns `receipts` if it is a list or None. Raises InvalidArgument otherwise."""
    if receipts is None or isinstance(receipts, list):
        return receipts
    raise InvalidArgument(
        f"receipts must be a list to append to, or None, not {type(receipts).__name__}"
    )
