"""Reads and scans of keys, a section for each level that can be asked for (docs/consistency.md).

Plain reads pay for none of the others; and what one caller asks for never costs those of another
level anything.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, ClassVar, Final

from kvstore.client.consistency import Consistency, Receipt, Seen, Stale
from kvstore.client.dispatch.sections import Section, settle
from kvstore.codec.byteslist import CodecError, decode_optional_list, encode_list
from kvstore.codec.read_level import U64_MAX, encode_level_read, split_bound, with_bound
from kvstore.codec.scan import decode_page
from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.operations.arguments import checked_whole

Bound = int | Mapping[int, int] | None
"""The bound of a level: an index, or an age in milliseconds; indexes by partition; None: the index
that the client has seen."""


class ReadSection(Section):
    """Each caller gets the stored record of its key, or None."""

    wire: ClassVar[int] = kv_pb2.SECTION_KIND_READ
    timeout_s: ClassVar[float] = 2.0

    def body(self) -> bytes:
        """A list of keys."""
        return encode_list(self.keys)

    def answer(self, result: bytes) -> Section | None:
        """`result` holds a list of records, of the first keys where there is room for no more."""
        records, end = decode_optional_list(result)
        if end != len(result):
            raise CodecError("a list of records is followed by more bytes")
        answers = self._answers(records)
        has_rest = 0 < len(records) < len(self.futures)
        settle(self.split_off(len(records)).futures if has_rest else self.futures, answers)
        return self if has_rest else None

    def _answers(self, records: list[bytes | None]) -> Sequence[Any]:
        return records


class ReceiptReads(ReadSection):
    """Linearizable. Each caller gets a pair: the stored record or None, and the receipt."""

    def __init__(self) -> None:
        super().__init__()
        self.wants_receipt = True

    def _answers(self, records: list[bytes | None]) -> Sequence[Any]:
        if self.receipt is None:
            raise CodecError("the answer does not say where it stands: its node is older than this")
        return [(record, self.receipt) for record in records]


class TtlReads(ReceiptReads):
    """Records without values, and with the time that they have left in place of their expiry."""

    wire: ClassVar[int] = kv_pb2.SECTION_KIND_LIFETIMES


class SessionReads(ReceiptReads):
    """`bounds` are indexes, of which the highest serves all."""

    wire: ClassVar[int] = kv_pb2.SECTION_KIND_READ_SESSION
    timeout_s: ClassVar[float] = 1.0
    is_anywhere: ClassVar[bool] = True
    level: ClassVar[Consistency] = Consistency.SESSION

    def body(self) -> bytes:
        """The least index, and the keys."""
        return encode_level_read(max(self.bounds), self.keys)


class ProvisionalReads(SessionReads):
    """What the leader has applied, without asking others whether it still leads: for transactions,
    which see at their end whether that was right."""

    is_anywhere: ClassVar[bool] = False


class AheadReads(SessionReads):
    """Session reads that name an index of which this client has not heard: there may be none, and
    others must not wait for it."""

    is_single: ClassVar[bool] = True


class StaleReads(SessionReads):
    """`bounds` are ages in milliseconds, of which the least serves all."""

    wire: ClassVar[int] = kv_pb2.SECTION_KIND_READ_STALE
    level: ClassVar[Consistency] = Consistency.STALE

    def body(self) -> bytes:
        """The greatest age, and the keys."""
        return encode_level_read(min(self.bounds), self.keys)

    def answer(self, result: bytes) -> Section | None:
        """`result` holds an age, and records."""
        self.receipt, records = _with_age(self.receipt, result)
        return super().answer(records)

    def put_lenient_first(self, age_ms: int) -> int:
        """Moves the reads that allow more than `age_ms` to the front, and returns their number."""
        lenient = [place for place, bound in enumerate(self.bounds) if bound > age_ms]
        strict = [place for place, bound in enumerate(self.bounds) if bound <= age_ms]
        for column in self.columns():
            column[:] = [column[place] for place in lenient + strict]
        return len(lenient)


class ScanSection(Section):
    """One page of one partition. `keys` holds the question, encoded."""

    wire: ClassVar[int] = kv_pb2.SECTION_KIND_SCAN
    timeout_s: ClassVar[float] = 5.0
    is_single: ClassVar[bool] = True

    def body(self) -> bytes:
        """A scan."""
        (question,) = self.keys
        return question

    def answer(self, result: bytes) -> Section | None:
        """`result` holds a page."""
        settle(self.futures, [decode_page(result)], self.receipt)
        return None


class IndexScans(ScanSection):
    """Scans that only ask how far a partition is: the client's session has seen nothing by them."""

    timeout_s: ClassVar[float] = 2.0


class SessionScans(ScanSection):
    """`bounds` holds the least index."""

    wire: ClassVar[int] = kv_pb2.SECTION_KIND_SCAN_SESSION
    timeout_s: ClassVar[float] = 3.0
    is_anywhere: ClassVar[bool] = True
    level: ClassVar[Consistency] = Consistency.SESSION

    def body(self) -> bytes:
        """The bound, and a scan."""
        return with_bound(self.bounds[0], super().body())


class AheadScans(SessionScans):
    """As AheadReads are."""


class StaleScans(SessionScans):
    """`bounds` holds the greatest age in milliseconds."""

    wire: ClassVar[int] = kv_pb2.SECTION_KIND_SCAN_STALE
    level: ClassVar[Consistency] = Consistency.STALE

    def answer(self, result: bytes) -> Section | None:
        """`result` holds an age and a page."""
        self.receipt, page = _with_age(self.receipt, result)
        return super().answer(page)


def _with_age(receipt: Receipt | None, result: bytes) -> tuple[Receipt | None, bytes]:
    """The receipt of a stale answer, and the answer without its age."""
    age_ms, rest = split_bound(result)
    return receipt and replace(receipt, age_s=age_ms / 1000), rest


AHEAD: Final[dict[type[Section], type[Section]]] = {
    SessionReads: AheadReads,
    SessionScans: AheadScans,
}
"""The kind for what names an index of which the client has not heard."""

_SCANS: Final[dict[type[Section], type[Section]]] = {
    ReceiptReads: ScanSection,
    SessionReads: SessionScans,
    StaleReads: StaleScans,
}
"""The scans of the same level."""


def kind_of_reads(consistency: object, min_index: object = None) -> tuple[type[Section], Bound]:
    """The kind of reads of that level, and its bound.

    Raises InvalidArgument where the two do not say what is wanted.
    """
    kind: type[Section] = SessionReads
    bound: Bound = None
    if isinstance(consistency, Seen):
        bound = consistency.indexes
    elif isinstance(consistency, Stale):
        kind, bound = StaleReads, int(float(consistency.max_staleness_s) * 1000)
    elif consistency == Consistency.LINEARIZABLE:
        kind, bound = ReceiptReads, 0
    elif consistency == Consistency.STALE:
        raise InvalidArgument("consistency is 'stale'; say how old: Stale(max_staleness_s=…)")
    elif consistency != Consistency.SESSION:
        levels = "'linearizable', 'session', Stale(…) or Seen(…)"
        raise InvalidArgument(f"consistency is {consistency!r}; it must be {levels}")
    if min_index is None:
        return kind, bound
    if bound is not None:
        raise InvalidArgument(f"min_index is {min_index}; it is for session reads only")
    return kind, checked_whole("min_index", min_index, 0, U64_MAX)


def kind_of_scans(consistency: object, *, consistent: bool) -> tuple[type[Section], Bound]:
    """The kind of scans of that level, and its bound.

    Raises InvalidArgument where a scan cannot be both: a view is opened by a leader.
    """
    kind, bound = kind_of_reads(consistency)
    if consistent and kind is not ReceiptReads:
        raise InvalidArgument(
            f"consistent is given together with consistency={consistency!r}; a consistent scan is "
            "linearizable as of its beginning: leave one of the two out"
        )
    return _SCANS[kind], bound
