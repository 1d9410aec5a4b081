"""What the function of `run` reads and writes through the client, instead of through `txn`.

Such a read *guards* a later put or delete of its key through `txn`, which would otherwise undo
another client's update. The function's own writes through the client must cause no conflict, so a
read guards nothing if such a write has outdated it.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from kvstore.client.txn.compare import revision_of
from kvstore.client.txn.write_buffer import WriteBuffer
from kvstore.client.usage import DeletedRange
from kvstore.client.values import record_of
from kvstore.codec.record import Record
from kvstore.codec.steps import LARGE_KEYS_MAX
from kvstore.codec.transaction import Comparison, Relation, Subject, number_operand

_RANGES_MAX: Final = 256


@dataclass(slots=True)
class _Seen:
    """The first read of a key. All revisions are 0 if the key was absent."""

    earlier_writes: int
    """The number of the key's buffered writes, which cannot depend on this read."""
    version: int = 0
    create_revision: int = 0
    mod_revision: int = 0
    touches: int = 0
    """How often the function has since touched the key. Each touch raises the version."""

    def unchanged(self, key: bytes) -> list[Comparison]:
        """Returns comparisons that hold unless another client has written `key`."""
        if not (self.touches and self.version):
            return [_compare(key, Subject.MOD_REVISION, Relation.EQUAL, self.mod_revision)]
        return [
            _compare(key, Subject.CREATE_REVISION, Relation.EQUAL, self.create_revision),
            _compare(key, Subject.VERSION, Relation.LESS, self.version + self.touches + 1),
        ]


def _compare(key: bytes, subject: Subject, relation: Relation, number: int) -> Comparison:
    return Comparison(key, subject, relation, number_operand(number))


class OutsideCalls:
    """The calls that one attempt makes through the client. All keys include their prefix."""

    def __init__(self, buffered: WriteBuffer) -> None:
        self._buffered = buffered
        self._seen: dict[bytes, _Seen] = {}
        self.writes = 0
        """The number of writes so far, which also orders them."""
        self._written: dict[bytes, int] = {}
        self._cleared: dict[DeletedRange, int] = {}
        """The number of the last write, by key and by range. Beyond their bounds, an outdated row
        of a scan guards its key, which can cause a conflict, but loses no update."""

    def note_read(self, key: bytes, record: bytes | None, writes: int, *, in_scan: bool) -> None:
        """Implements `CallLog.note_read`."""
        # A long scan leaves room for other reads.
        has_room = len(self._seen) < (LARGE_KEYS_MAX if in_scan else 2 * LARGE_KEYS_MAX)
        if not has_room or key in self._seen or self._is_written_after(writes, key):
            return
        seen = self._seen[key] = _Seen(self._buffered.count_writes(key))
        if record is not None:
            found = record_of(key, record)
            seen.version, seen.create_revision = found.version, found.create_revision
            seen.mod_revision = found.mod_revision

    def note_write(self, key: bytes, *, is_touch: bool) -> None:
        """Implements `CallLog.note_write`."""
        self.writes += 1
        if len(self._written) < LARGE_KEYS_MAX:
            self._written[key] = self.writes
        if not is_touch:
            self._seen.pop(key, None)
        elif seen := self._seen.get(key):
            seen.touches += 1

    def note_range_delete(self, deleted: DeletedRange) -> None:
        """Implements `CallLog.note_range_delete`."""
        self.writes += 1
        if len(self._cleared) < _RANGES_MAX:
            self._cleared[deleted] = self.writes
        for key in filter(deleted.__contains__, self._seen.copy()):
            self._seen.pop(key, None)

    def guards(self, validated: Mapping[bytes, Record | None]) -> Iterator[Comparison]:
        """Yields the conditions for the commit, apart from those of the `validated` records."""
        for key, seen in self._seen.copy().items():
            # A second, equal comparison would count against the limit of reads.
            is_validated = key in validated and revision_of(validated[key]) == seen.mod_revision
            if not is_validated and self._buffered.is_replaced_blindly(key, seen.earlier_writes):
                yield from seen.unchanged(key)

    def _is_written_after(self, writes: int, key: bytes) -> bool:
        if writes == self.writes:
            return False
        ranges = self._cleared.copy().items()
        last = [number for deleted, number in ranges if key in deleted]
        return max([self._written.get(key, 0), *last]) > writes
