"""Keys that expire, in the order in which they do; and what readers find of them.

```
key      section prefix | u64 expiry ms, big-endian | the user's key          value: empty
```

Each partition has its own clock, in milliseconds, which stands in its log. The leader lets it run
by the node's monotonic clock, from the time in the last entry. It puts the time into entries that
begin or end a lifetime. So the clock never goes back, and no wall clock is asked. While a partition
has no leader, its clock stands still: keys live longer then, never shorter.

A key that a transaction over several partitions holds lives until that is over.

Readers find no key whose time is over by that clock. It stands in the log, so what one replica
hides, no other one shows later. An entry of the log removes the key, sooner or later. Until then
the writes that are applied find it, on every replica alike. So a leader ends the keys that a write
looks at before it proposes the write (kvstore/replica/expiry.py).
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.record import is_over
from kvstore.errors import CorruptionError
from kvstore.storage.engine.engine import Engine, EnginePage
from kvstore.storage.engine.keys import Section, section_end, section_prefix

NEVER_MS: Final = 1 << 63
_EXPIRY: Final = Struct(">Q")
_PAGE_BYTES: Final = 1 << 20


def expiry_key(prefix: bytes, expiry_ms: int, key: bytes) -> bytes:
    """The engine key of the record that says that `key` expires then; `prefix` is the section's."""
    return prefix + _EXPIRY.pack(expiry_ms) + key


class ExpiryIndex:
    """Which keys of one partition expire next."""

    def __init__(self, engine: Engine, group: GroupId, generation: int) -> None:
        self._engine = engine
        self.prefix = section_prefix(group, generation, Section.EXPIRY)
        self._end = section_end(group, generation, Section.EXPIRY)
        self._next_ms: int | None = None
        """No key expires before; None: not known."""

    @property
    def is_empty(self) -> bool:
        """Whether no key is to end."""
        if self._next_ms is None:
            self._next_ms = self._first_ms()
        return self._next_ms == NEVER_MS

    def may_be_due(self, clock_ms: int) -> bool:
        """Whether there may be keys that end at `clock_ms` or before. Reads nothing, as a rule."""
        if self._next_ms is None:
            self._next_ms = self._first_ms()
        return self._next_ms <= clock_ms

    def note(self, expiry_ms: int) -> None:
        """A key was given this expiry, and the engine took it."""
        if self._next_ms is not None and expiry_ms < self._next_ms:
            self._next_ms = expiry_ms

    def due(self, clock_ms: int, limit: int) -> list[tuple[bytes, int]]:
        """The first keys, `limit` at most, that end at `clock_ms` or before, each with its expiry.

        Reads the engine only where there may be such keys.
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
        cut = len(self.prefix)
        if len(stored) <= cut + _EXPIRY.size:
            raise CorruptionError(f"the expiry record under {stored!r} is unreadable")
        return stored[cut + _EXPIRY.size :], _EXPIRY.unpack_from(stored, cut)[0]


def living_records(
    keys: Sequence[bytes], records: Sequence[bytes | None], clock_ms: int, held: Container[bytes]
) -> list[bytes | None]:
    """The first `records` of `keys`, with None for those whose lifetime is over at `clock_ms`. The
    lifetimes of `held` keys go on."""
    return [
        None if record is None or (is_over(record, clock_ms) and keys[at] not in held) else record
        for at, record in enumerate(records)
    ]


def living_part(page: EnginePage, clock_ms: int, cut: int, held: Container[bytes]) -> EnginePage:
    """`page`, which has values, without the keys whose lifetime is over at `clock_ms`. Users' keys
    follow the first `cut` bytes there. The lifetimes of `held` keys go on."""
    places = [
        at
        for at, record in enumerate(page.values)
        if not is_over(record, clock_ms) or page.keys[at][cut:] in held
    ]
    if len(places) == len(page.keys):
        return page
    return EnginePage(
        [page.keys[at] for at in places], [page.values[at] for at in places], page.more
    )
