"""Reads the records that commands name, without keeping all of their values in memory.

A small command can delete or compare gigabytes of values, of which it needs only the headers. So
beyond a budget, a large record is *truncated* to its header and the start of its value. That must
never change a result: a caller that needs the size or more of the value asks for it here.

The number of records per read follows from the limit on values. Beyond 4 MiB, apply keeps only the
start of each stored value, and reads the rest again if needed.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.codec.record import HEADER_BYTES
from kvstore.server.storage.state.partition_state import PartitionState

WHOLE_BYTES_MAX = 4 << 20
"""The budget for large records that are kept whole. Not Final, because tests change it."""
PREFIX_BYTES: Final = 400
"""The part of its value that a truncated record keeps: more than any number that can be
incremented. A longer part would come from malloc, and split the holes that large values leave."""


class StoredRecords:
    """One partition's records before a batch of entries. Valid until that batch is written."""

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self._whole_bytes = 0
        self._truncated: dict[bytes, tuple[bytes, int]] = {}
        """Each truncated record and its real size, by key."""
        self._compared: dict[bytes, bytes] = {}
        """The longer starts of truncated records that comparisons have needed, by key."""

    def read(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Returns the record of each key, which may be truncated; None for an absent key."""
        step, small = self._state.keys_per_read, HEADER_BYTES + PREFIX_BYTES
        records: list[bytes | None] = []
        for first in range(0, len(keys), step):
            for record in self._state.get_many(keys[first : first + step]):
                if record is None or len(record) <= small:
                    records.append(record)
                else:
                    records.append(self._keep(keys[len(records)], record))
        return records

    def size(self, key: bytes, record: bytes | None) -> int:
        """Returns the real size of `record`, which is a stored or new record of `key`."""
        if record is None:
            return 0
        truncated = self._truncated.get(key)
        return truncated[1] if truncated is not None and truncated[0] is record else len(record)

    def whole(self, key: bytes, record: bytes | None) -> bytes | None:
        """Returns `record`, which is a stored or new record of `key`, with all of its value."""
        truncated = self._truncated.get(key)
        if truncated is not None and truncated[0] is record:
            return self._state.get_many([key])[0]
        return record

    def comparable(self, key: bytes, record: bytes | None, operand: bytes) -> bytes | None:
        """Returns `record` with enough of its value to compare that with `operand`.

        No budget limits comparisons, so a record is read again only for a much longer operand.
        """
        if len(operand) < PREFIX_BYTES or record is None:
            return record
        needed = min(HEADER_BYTES + len(operand) + 1, self.size(key, record))
        if needed <= len(record):
            return record
        if len(self._compared.get(key, b"")) < needed:
            self._compared[key] = (self.whole(key, record) or b"")[: 2 * needed]
        return self._compared[key][:needed]

    def _keep(self, key: bytes, record: bytes) -> bytes:
        if self._whole_bytes + len(record) <= WHOLE_BYTES_MAX:
            self._whole_bytes += len(record)
            return record
        start = record[: HEADER_BYTES + PREFIX_BYTES]
        self._truncated[key] = start, len(record)
        return start
