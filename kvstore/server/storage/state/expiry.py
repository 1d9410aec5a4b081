"""The index of keys by expiry time, and the filters that hide expired keys from readers.

```
key      keyspace prefix | u64 expiry ms, big-endian | the user's key          value: empty
```

Each partition has its own clock, in milliseconds, which is recorded in its log. Readers hide the
keys that have expired by that clock, except those that a transaction has locked
(docs/internals/protocols.md, invariants X1 and X2).

An expired key stays in storage until a log entry removes it. A write that is applied before
that entry still sees the key, on every replica alike. So before a leader proposes a write, it
proposes the removal of the expired keys that the write depends on (replica/expiry.py).
"""

from collections.abc import Container, Sequence
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.record import is_expired
from kvstore.errors import CorruptionError
from kvstore.server.storage.engine.engine import Engine, EnginePage
from kvstore.server.storage.engine.keys import Keyspace, keyspace_end, keyspace_prefix

NEVER_MS: Final = 1 << 63
_EXPIRY: Final = Struct(">Q")
_REFRESH_ENTRIES: Final = 256
_PAGE_BYTES: Final = 1 << 20


def expiry_key(prefix: bytes, expiry_ms: int, key: bytes) -> bytes:
    """Returns the engine key of the expiry index entry for `key`.

    `prefix` is the prefix that all keys of the partition's expiry index share.
    """
    return prefix + _EXPIRY.pack(expiry_ms) + key


class ExpiryIndex:
    """The keys of one partition that have a TTL, in order of expiry."""

    def __init__(self, engine: Engine, group: GroupId, generation: int) -> None:
        self._engine = engine
        self.prefix = keyspace_prefix(group, generation, Keyspace.EXPIRY)
        self._end = keyspace_end(group, generation, Keyspace.EXPIRY)
        self._next_ms: int | None = None
        """A lower bound on the next expiry time; None if not known."""
        self._refresh_from = 0
        """The applied index from which `refresh` may read the engine again."""

    @property
    def is_empty(self) -> bool:
        """Whether no key has a TTL."""
        if self._next_ms is None:
            self._next_ms = self._first_ms()
        return self._next_ms == NEVER_MS

    def may_be_due(self, clock_ms: int) -> bool:
        """Whether a key may expire at or before `clock_ms`. Usually needs no read."""
        if self._next_ms is None:
            self._next_ms = self._first_ms()
        return self._next_ms <= clock_ms

    def refresh(self, clock_ms: int, applied_index: int) -> None:
        """Makes `may_be_due` false again once the keys that were due are gone.

        On a leader, `due` does that. This reads the engine at most once in _REFRESH_ENTRIES.
        """
        is_due = self._next_ms is not None and self._next_ms <= clock_ms
        if is_due and applied_index >= self._refresh_from and not self._engine.is_disk_slow:
            self._refresh_from = applied_index + _REFRESH_ENTRIES
            self._next_ms = self._first_ms()

    def record(self, expiry_ms: int) -> None:
        """Updates the cached earliest expiry time with one that was just written to the engine."""
        if self._next_ms is not None and expiry_ms < self._next_ms:
            self._next_ms = expiry_ms

    def due(self, clock_ms: int, limit: int) -> list[tuple[bytes, int]]:
        """Returns up to `limit` keys that expire by `clock_ms`, earliest first, with their times.

        Reads the engine only if there may be such keys.
        """
        if not self.may_be_due(clock_ms):
            return []
        page = self._engine.scan(
            self.prefix,
            self.prefix + _EXPIRY.pack(clock_ms + 1),
            limit=limit,
            bytes_max=_PAGE_BYTES,
            keys_only=True,
        )
        if not page.keys:
            self._next_ms = self._first_ms()
        return [self._decode(key) for key in page.keys]

    def _first_ms(self) -> int:
        page = self._engine.scan(
            self.prefix, self._end, limit=1, bytes_max=_PAGE_BYTES, keys_only=True
        )
        return self._decode(page.keys[0])[1] if page.keys else NEVER_MS

    def _decode(self, stored: bytes) -> tuple[bytes, int]:
        prefix_length = len(self.prefix)
        if len(stored) <= prefix_length + _EXPIRY.size:
            raise CorruptionError(f"the expiry record under {stored!r} is unreadable")
        return stored[prefix_length + _EXPIRY.size :], _EXPIRY.unpack_from(stored, prefix_length)[0]


def unexpired_records(
    keys: Sequence[bytes], records: Sequence[bytes | None], clock_ms: int, locked: Container[bytes]
) -> list[bytes | None]:
    """Returns `records` with None for those that have expired at `clock_ms`.

    `records` is parallel to `keys`, but may be shorter. Keys that a transaction has locked
    (`locked`) do not expire.
    """
    return [
        None
        if record is None or (is_expired(record, clock_ms) and keys[at] not in locked)
        else record
        for at, record in enumerate(records)
    ]


def unexpired_page(
    page: EnginePage, clock_ms: int, prefix_length: int, locked: Container[bytes]
) -> EnginePage:
    """Returns `page`, which must have values, without the keys that have expired at `clock_ms`.

    Each user key follows a prefix of `prefix_length` bytes. Keys that a transaction has locked
    (`locked`) do not expire.
    """
    positions = [
        at
        for at, record in enumerate(page.values)
        if not is_expired(record, clock_ms) or page.keys[at][prefix_length:] in locked
    ]
    if len(positions) == len(page.keys):
        return page
    return EnginePage(
        [page.keys[at] for at in positions], [page.values[at] for at in positions], page.more
    )
