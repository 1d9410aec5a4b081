"""The values that one user's transactions have read or written recently.

A transaction that writes may start from these values instead of reading them, because its commit
compares them with the stored values. An outdated value costs a retry, and never reaches a reply.

Values are remembered, not revisions: a two-phase commit learns its revisions only after the
resolve, and a rollback of volumes can reuse them. Comparing values needs neither, at the price of a
longer log entry.
"""

import asyncio
import re
from collections import OrderedDict
from typing import Final

VALUE_BYTES_MAX: Final = 17 << 10
"""Larger values are not kept, since the commit would have to carry them. Most roots fit."""
CACHE_BYTES: Final = 8 << 20
_ENTRY_BYTES: Final = 200
_TRUST_MAX: Final = 32
_OUTDATED_COST: Final = 8
"""A failed commit costs about as much as this many saved reads."""
_ABSENCES_TO_GUESS: Final = 8
_SHAPES_MAX: Final = 1024
_ID: Final = re.compile(rb"[0-9a-f-]{8,}|[0-9]+")


class RecentValues:
    """Predicts the values of keys, and stops doing so while other gateways keep changing them."""

    def __init__(self) -> None:
        self._values: OrderedDict[bytes, tuple[bytes | None, float]] = OrderedDict()
        """Each key's value, or None if it was absent, and the time at which its TTL ends."""
        self._free_bytes = CACHE_BYTES
        self._trust = _TRUST_MAX
        self._absences: dict[bytes, int] = {}
        """For each shape of key, how many unknown keys in a row have turned out to be absent."""

    @property
    def is_trusted(self) -> bool:
        """Whether the predictions have lately saved more time than they have cost."""
        return self._trust > 0

    def predict(self, key: bytes) -> tuple[bool, bytes | None]:
        """Returns whether there is a prediction for `key`, and the value; None means absent.

        An unknown key is predicted to be absent if keys of its shape usually are, such as the key
        of a new job.
        """
        entry = self._values.get(key)
        if entry is None:
            return self._absences.get(_shape(key), 0) >= _ABSENCES_TO_GUESS, None
        return not entry[1] or asyncio.get_running_loop().time() < entry[1], entry[0]

    def note_read(self, key: bytes, value: bytes | None) -> None:
        """Remembers a value that was read, and learns from whether it was predictable."""
        entry = self._values.get(key)
        if entry is None:
            self._note_unknown(_shape(key), is_absent=value is None)
        elif entry[0] == value:
            self._values.move_to_end(key)
            self.note_correct()
            return
        elif not entry[1] or asyncio.get_running_loop().time() < entry[1]:
            self._trust = max(self._trust - _OUTDATED_COST, -_TRUST_MAX)
        self.put(key, value)

    def note_correct(self) -> None:
        """Records that a prediction was right."""
        if self._trust < _TRUST_MAX:
            self._trust += 1

    def put(self, key: bytes, value: bytes | None, ttl_ms: int | None = None) -> None:
        """Remembers that `key` was given `value` and the TTL `ttl_ms`, or was deleted."""
        expiry_s = 0.0 if ttl_ms is None else asyncio.get_running_loop().time() + ttl_ms / 1000
        self._store(key, value, expiry_s)

    def put_keeping_ttl(self, key: bytes, value: bytes | None) -> None:
        """Remembers that `key` was given `value`, and has kept its TTL."""
        self._store(key, value, self._values.get(key, (None, 0.0))[1])

    def clear(self) -> None:
        """Forgets all values."""
        self._values.clear()
        self._absences.clear()
        self._free_bytes = CACHE_BYTES

    def _store(self, key: bytes, value: bytes | None, expiry_s: float) -> None:
        self._discard(key)
        if value is not None and len(value) > VALUE_BYTES_MAX:
            value, expiry_s = None, -1.0  # an entry that has expired predicts nothing
        self._values[key] = value, expiry_s
        self._free_bytes -= _size(key, value)
        while self._free_bytes < 0:
            self._discard(next(iter(self._values)))

    def _discard(self, key: bytes) -> None:
        entry = self._values.pop(key, None)
        if entry is not None:
            self._free_bytes += _size(key, entry[0])

    def _note_unknown(self, shape: bytes, *, is_absent: bool) -> None:
        absences = self._absences.pop(shape, 0)
        self._absences[shape] = absences + 1 if is_absent else -_ABSENCES_TO_GUESS * _OUTDATED_COST
        if len(self._absences) > _SHAPES_MAX:
            del self._absences[next(iter(self._absences))]


def _shape(key: bytes) -> bytes:
    """Returns `key` without its numbers and UUIDs."""
    return _ID.sub(b"#", key)


def _size(key: bytes, value: bytes | None) -> int:
    return _ENTRY_BYTES + len(key) + len(value or b"")
