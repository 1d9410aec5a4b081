"""Batches of reads and scans, one class per consistency level (docs/use/guarantees.md).

Because the levels are kept apart, plain reads pay for no other level, and one caller's choice never
slows down callers at another level.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, ClassVar, Final

from kvstore.client.consistency import Consistency, Receipt, Seen, Stale
from kvstore.client.dispatch.sections import Section, complete_futures
from kvstore.codec.byteslist import CodecError, decode_optional_list, encode_list
from kvstore.codec.merged_page import decode_merged_page
from kvstore.codec.read_level import U64_MAX, encode_level_read, split_bound, with_bound
from kvstore.codec.scan import Scan, decode_page, encode_scan
from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.operations.arguments import checked_int

FreshnessBound = int | Mapping[int, int] | None
"""The freshness that a read requires: a log index, an age in milliseconds, or indexes by partition.

None means the highest index that the client has seen.
"""


def decode_records(result: bytes) -> list[bytes | None]:
    """Decodes the result of a batch of reads. Raises CodecError if it is malformed."""
    records, end = decode_optional_list(result)
    if end != len(result):
        raise CodecError("a list of records is followed by more bytes")
    return records


class ReadSection(Section):
    """Linearizable reads. Each caller gets the stored record of its key, or None."""

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_READ

    def body(self) -> bytes:
        """Returns the encoded list of keys."""
        return encode_list(self.keys)

    def complete(self, result: bytes) -> Section | None:
        """Completes the callers' futures with the records in `result`.

        Returns the reads that did not fit in the response, if any.
        """
        records = decode_records(result)
        results = self._results_for(records)
        has_rest = 0 < len(records) < len(self.futures)
        complete_futures(
            self.split_off(len(records)).futures if has_rest else self.futures, results
        )
        return self if has_rest else None

    def _results_for(self, records: list[bytes | None]) -> Sequence[Any]:
        return records


class ReceiptReads(ReadSection):
    """A batch of linearizable reads whose callers also learn which node and state served them.

    Each caller gets a pair: the stored record or None, and that information (the receipt).
    """

    def __init__(self) -> None:
        super().__init__()
        self.wants_receipt = True

    def _results_for(self, records: list[bytes | None]) -> Sequence[Any]:
        if self.receipt is None:
            raise CodecError("the response has no log position")
        return [(record, self.receipt) for record in records]


class TtlReads(ReceiptReads):
    """A batch of TTL reads. Returned records lack the value, and their expiry is the TTL left."""

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_LIFETIMES


class SessionReads(ReceiptReads):
    """A batch of session reads.

    `bounds` holds the minimum log index that each read requires. The request carries only
    the highest of them.
    """

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_READ_SESSION
    allows_any_replica: ClassVar[bool] = True
    level: ClassVar[Consistency] = Consistency.SESSION

    def body(self) -> bytes:
        """Returns the encoded minimum index and keys."""
        return encode_level_read(max(self.bounds), self.keys)


class ProvisionalReads(SessionReads):
    """Reads of the leader's applied state, without confirming its leadership. Transactions use
    them, and validate the reads at commit."""

    allows_any_replica: ClassVar[bool] = False


class AheadReads(SessionReads):
    """Session reads that require a log index beyond what this client has seen.

    The partition may never reach that index. So these reads are sent separately, and other reads do
    not wait for them.
    """

    is_single: ClassVar[bool] = True


class StaleReads(SessionReads):
    """Stale reads. `bounds` are maximum ages in milliseconds; the request carries the lowest."""

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_READ_STALE
    level: ClassVar[Consistency] = Consistency.STALE

    def body(self) -> bytes:
        """Returns the encoded maximum age and keys."""
        return encode_level_read(min(self.bounds), self.keys)

    def complete(self, result: bytes) -> Section | None:
        """Completes the callers' futures with the records.

        Also adds the age of the data to the receipt for this read.
        """
        self.receipt, records = _with_age(self.receipt, result)
        return super().complete(records)

    def put_lenient_first(self, age_ms: int) -> int:
        """Moves reads that accept an age above `age_ms` to the front; returns their count."""
        lenient = [position for position, bound in enumerate(self.bounds) if bound > age_ms]
        strict = [position for position, bound in enumerate(self.bounds) if bound <= age_ms]
        for column in self.columns():
            column[:] = [column[position] for position in lenient + strict]
        return len(lenient)


class ScanSection(Section):
    """A scan of one page of one partition. `keys` holds the encoded request."""

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_SCAN
    is_single: ClassVar[bool] = True

    def body(self) -> bytes:
        """Returns the encoded scan."""
        (query,) = self.keys
        return query

    def complete(self, result: bytes) -> Section | None:
        """Completes the caller's future with the page in `result`."""
        complete_futures(self.futures, [decode_page(result)], self.receipt)
        return None


EMPTY_SCAN: Final = encode_scan(Scan(b"", b"\0", 1, 1, keys_only=True))
"""A scan that matches no key. Its response reports only the partition's position."""


class IndexScans(ScanSection):
    """Scans whose only purpose is to fetch a partition's current log index and revision.

    Unlike other reads, they do not advance the client's session. Later session reads
    therefore need not be as recent as these scans.
    """


class MergedScanSection(ScanSection):
    """A scan of all partitions at one node (client/scan/merged.py). Its caller gets a `MergedPage`,
    or else the bytes of the node's refusal."""

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_SCAN_MERGED

    def complete(self, result: bytes) -> Section | None:
        """Completes the caller's future with the page in `result`."""
        complete_futures(self.futures, [decode_merged_page(result)], self.receipt)
        return None


class SessionScans(ScanSection):
    """A request for one page of a scan, from any replica that has applied the index in `bounds`."""

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_SCAN_SESSION
    allows_any_replica: ClassVar[bool] = True
    level: ClassVar[Consistency] = Consistency.SESSION

    def body(self) -> bytes:
        """Returns the encoded bound and scan."""
        return with_bound(self.bounds[0], super().body())


class ProvisionalScans(SessionScans):
    """Scans that a transaction makes of the leader's applied state.

    The results may be outdated, so the transaction validates them when it commits.
    """

    allows_any_replica: ClassVar[bool] = False


class AheadScans(SessionScans):
    """Session scans that require a log index beyond what this client has seen.

    The partition may never reach that index. So these scans are sent separately, and other
    scans do not wait for them.
    """


class StaleScans(SessionScans):
    """A request for one page of a scan, from any replica whose data are recent enough.

    `bounds` holds the maximum age in milliseconds.
    """

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_SCAN_STALE
    level: ClassVar[Consistency] = Consistency.STALE

    def complete(self, result: bytes) -> Section | None:
        """Completes the caller's future with the page.

        Also adds the age of the data to the receipt for this scan.
        """
        self.receipt, page = _with_age(self.receipt, result)
        return super().complete(page)


def _with_age(receipt: Receipt | None, result: bytes) -> tuple[Receipt | None, bytes]:
    """Splits the age of the data off a stale read's result.

    Returns the receipt (which node answered, from which state) with that age added, and the rest of
    the result.
    """
    age_ms, rest = split_bound(result)
    return receipt and replace(receipt, age_s=age_ms / 1000), rest


AHEAD_VARIANTS: Final[dict[type[Section], type[Section]]] = {
    SessionReads: AheadReads,
    SessionScans: AheadScans,
}
"""Maps a section class to its variant for an index beyond what the client has seen."""

_SCANS: Final[dict[type[Section], type[Section]]] = {
    ReceiptReads: ScanSection,
    SessionReads: SessionScans,
    StaleReads: StaleScans,
}
"""For each kind of read, the kind of scan with the same consistency level."""


def read_section_for(
    consistency: object, min_index: object = None
) -> tuple[type[Section], FreshnessBound]:
    """Returns how to read at a consistency level: the batch class, and the freshness bound.

    The bound is a minimum log index or a maximum age. Raises InvalidArgument if an argument is
    invalid, or if `min_index` conflicts with `consistency`.
    """
    kind: type[Section] = SessionReads
    bound: FreshnessBound = None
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
    return kind, checked_int("min_index", min_index, 0, U64_MAX)


def scan_section_for(
    consistency: object, *, consistent: bool
) -> tuple[type[Section], FreshnessBound]:
    """Returns how to scan at a consistency level: the batch class, and the freshness bound.

    Raises InvalidArgument if a `consistent` scan is not linearizable: only a leader can open a
    snapshot.
    """
    kind, bound = read_section_for(consistency)
    if consistent and kind is not ReceiptReads:
        raise InvalidArgument(
            f"consistent is given together with consistency={consistency!r}; a consistent scan is"
            f" linearizable as of its start: give only one of them"
        )
    return _SCANS[kind], bound
