"""What a read may be asked to promise (docs/consistency.md), and what answers say of themselves.

Whoever wants to know the latter hands a list in. What is read or written comes back as ever, and
the list grows by the receipt of each section of a call that had a part in it. Others pay nothing:
nodes say it of each section anyway, and a section without such a caller leaves it unread.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, Future
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum, unique
from typing import Any, Final, TypeVar

from kvstore.codec.read_level import U64_MAX
from kvstore.codec.record import Record
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import as_number, checked_whole

T = TypeVar("T")

STALENESS_S_MAX: Final = 86_400.0


@unique
class Consistency(StrEnum):
    """The levels, the strongest first; their names may be given instead of them."""

    LINEARIZABLE = "linearizable"
    """Sees every write that was acknowledged before the read began. Served by the leader."""
    SESSION = "session"
    """Sees what this client has written, and nothing older than what it has read: from any replica.
    """
    STALE = "stale"
    """Of a bounded age, from any replica. Asked for as Stale(…), which names the bound."""


@dataclass(frozen=True, slots=True)
class Stale:
    """Sees every write that was acknowledged more than `max_staleness_s` before the read began.

    Raises InvalidArgument unless that is from 0 to STALENESS_S_MAX; it counts in milliseconds.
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
    """A session read for those who keep account by themselves: sees all up to `indexes`.

    By partition, the greatest index of what they were answered (`Receipt.index`); of a partition
    that is not named they have seen nothing. Raises InvalidArgument where they cannot be.
    """

    indexes: Mapping[int, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        indexes: object = self.indexes
        if not isinstance(indexes, Mapping):
            raise InvalidArgument(f"indexes must be a mapping, not {type(indexes).__name__}")
        for partition, index in indexes.items():
            for name, number in (("partition", partition), ("index", index)):
                checked_whole(f"indexes: {name}", number, 0, U64_MAX)


Level = Consistency | Stale | Seen | str
"""What callers give: a level, or the name of one."""


@dataclass(frozen=True, slots=True)
class Receipt:
    """Where in its partition's history an answer stands."""

    node: str
    """The id of the node that gave it; empty: the client's near cache did."""
    partition: int
    term: int
    """Of the entry at `index`; 0: not known."""
    revision: int
    """Of the partition, in the state that the answer is from; of a write, the state behind it."""
    index: int
    """Of a read: the last entry of the partition's log that was applied to that state. Of a write:
    of the entry that answered it, its own or that of a later try."""
    level: Consistency
    """What was asked for; writes are linearizable."""
    age_s: float | None = None
    """Of a stale read: it lacks at most what was acknowledged in this time before it came in."""


@dataclass(frozen=True, slots=True)
class Answer:
    """What a read found, and its receipt."""

    record: Record | None
    """None: there is no such key."""
    receipt: Receipt

    @property
    def value(self) -> bytes | None:
        """Only the value."""
        return None if self.record is None else self.record.value


class ReceiptFuture(Future[T]):
    """Of an operation whose caller wants a receipt."""

    __slots__ = ("receipts",)

    def __init__(self, receipts: list[Receipt], loop: AbstractEventLoop) -> None:
        super().__init__(loop=loop)
        self.receipts = receipts


def hand_out(futures: Iterable[Future[Any]], receipt: Receipt) -> None:
    """Gives `receipt` to those who want one and still wait; once, where several have one list."""
    for future in futures:
        if isinstance(future, ReceiptFuture) and not future.done():
            receipts = future.receipts
            if not receipts or receipts[-1] is not receipt:
                receipts.append(receipt)


def checked_receipts(receipts: object) -> list[Receipt] | None:
    """`receipts` as a list that takes them, or None; else InvalidArgument."""
    if receipts is None or isinstance(receipts, list):
        return receipts
    raise InvalidArgument(
        f"receipts must be a list, which is added to, or None, not {type(receipts).__name__}"
    )
