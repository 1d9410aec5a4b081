"""The queue of a lock's waiters: how it is stored, and how the lock is handed over.

Each waiter has an *entry*: a key that is stored next to the lock's key. The waiter keeps
renewing its entry, just as a holder renews its lock. The entry's value is the TTL in
milliseconds that the lock gets when this waiter acquires it. A *marker* key exists while there
are waiters, and expires some time after the last waiter has left:

    nightly                                              the lock
    nightly/queue/{nightly}/                             the marker
    nightly/queue/{nightly}/00000000000004d2/5f0c…       an entry
    {jobs}nightly/queue/                                 the marker of the lock {jobs}nightly
    {jobs}nightly/queue/0000000000000a2f/8d11…           an entry

An entry's key ends in two numbers. The first number orders the queue: it is the partition's log
index at which the waiter found the lock held. The second number becomes the lock's value while
this waiter holds the lock.

A holder releases the lock by handing it to the first waiter in one transaction, so nobody can
jump the queue. The transaction sets the waiter's entry to "given" and then deletes it. The
waiter watches its entry, and so learns that it has the lock. After "given", the value lists the
next entries that the old holder knows of, so that the new holder need not look them up.

The gRPC lock recipe creates no entries, and only polls the lock. To give it a turn, one
release in four frees the lock instead of handing it over, and notifies the first waiter by
appending "free" to its entry. Among the waiters, only the first takes a free lock. Any other
waiter that finds the lock free hands it to the first.

Clients of different versions share these keys, so never change their meaning.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final

from kvstore.client.lock_records import QUEUE_INFIX, QUEUE_MARKER
from kvstore.client.watch.change import Change
from kvstore.codec.limits import KEY_BYTES_MAX
from kvstore.codec.record import Record
from kvstore.codec.routing import routing_key
from kvstore.errors import ConditionFailed, OutcomeUnknown
from kvstore.operations import Compare, Delete, Get, Operation, Put

if TYPE_CHECKING:
    from kvstore.client.lock.lock_client import LockClient

MARKER_TTL_S_MIN: Final = 10.0
"""The minimum TTL of the queue's marker key.

Waiters renew the marker more often than this, so a waiter with a short TTL cannot make it expire
while others still wait.
"""
_ARRIVAL_DIGITS: Final = 16
_OWNER_DIGITS: Final = 32
_GIVEN: Final = b"given"
_FREE: Final = b"free"
_LOOKAHEAD_MAX: Final = 8
"""The number of queue entries that one lookup reads."""
_ATTEMPTS_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class LockQueueEntry:
    """One waiter's entry in the queue of a lock."""

    key: bytes
    owner: bytes
    """The value of the lock's key while this waiter holds the lock."""
    ttl_s: float


@dataclass(frozen=True, slots=True)
class LockQueueHead:
    """The first waiters in a lock's queue, as they were when it was read."""

    marker_revision: int = 0
    """The revision of the queue's marker key, or 0 if it was absent (there were no waiters)."""
    entries: tuple[LockQueueEntry, ...] = ()
    """The first entries. Empty if there were no waiters."""


@dataclass(frozen=True, slots=True)
class HandoverNotice:
    """The notification that a lock was handed to a waiter, or is free for it to take."""

    token: int = 0
    """The fencing token of the handed-over lock, or 0 if the lock is free to take."""
    next_waiters: LockQueueHead | None = None
    """The next waiters, if known."""


class LockQueue:
    """Reads and changes the stored queue of waiters for the lock `name`.

    `prefix` is the key prefix of `client`.
    """

    def __init__(self, client: LockClient, prefix: bytes, name: bytes) -> None:
        self.name = name
        self.key = prefix + name
        self._client = client
        self._prefix = prefix
        self._marker = _marker_key(prefix, name)

    @property
    def is_supported(self) -> bool:
        """Whether this lock can have a queue.

        The queue's keys must be in the same partition as the lock's key, and must not exceed
        the key size limit. Some lock names make that impossible.
        """
        return bool(self._marker)

    # --- for waiters

    def new_entry_key(self, owner: bytes) -> bytes:
        """Returns the key for a new entry at the end of the queue."""
        arrival = self._client.index_of(self.name)
        return self._marker + b"%0*x/%s" % (_ARRIVAL_DIGITS, arrival, owner.hex().encode())

    def compare_empty(self, marker_revision: int = 0) -> list[Compare]:
        """Returns transaction comparisons that hold if the lock has no waiters.

        They require that the queue's marker key is absent, or is still at `marker_revision`, a
        revision at which the queue was seen to be empty.
        """
        return [Compare.mod_revision(self._marker, "==", marker_revision)] if self._marker else []

    def get_marker(self) -> list[Operation]:
        """Returns a list with a Get of the queue's marker key.

        The marker key exists while the lock has waiters. Its version counts how often it has
        been renewed. The list is empty if the lock's name does not allow a queue.
        """
        return [Get(self._marker)] if self._marker else []

    def full_key(self, entry_key: bytes) -> bytes:
        """Returns `entry_key` with the client's prefix."""
        return self._prefix + entry_key

    def renewal_writes(self, entry_key: bytes, ttl_s: float) -> list[Operation]:
        """Returns the writes that create or renew a queue entry and the queue's marker key."""
        return [
            Put(entry_key, _encode_ttl(ttl_s), ttl_s),
            Put(self._marker, QUEUE_MARKER, max(ttl_s, MARKER_TTL_S_MIN)),
        ]

    async def give_to_first(self, head: LockQueueHead, timeout_s: float) -> None:
        """Hands a free lock to the first waiter in `head`, if that waiter is still queued."""
        is_queued, writes = self._plan_handover(head, is_free=False)
        may_give = [Compare.absent(self.name), is_queued]
        with suppress(OutcomeUnknown):  # the next attempt reveals the outcome
            await self._client.transaction(may_give, writes, timeout_s=timeout_s)

    # --- for holders that release the lock

    async def head(self, timeout_s: float | None = None) -> LockQueueHead:
        """Reads the current front of the queue."""
        found = self._client.scan_records(
            prefix=self._marker, limit=1 + _LOOKAHEAD_MAX, timeout_s=timeout_s
        )
        marker_revision, entries = 0, list[LockQueueEntry]()
        async for key, record in found:
            if key == self._marker:
                marker_revision = record.mod_revision
            elif entry := _parse_entry(key, record.value):
                entries.append(entry)
        return LockQueueHead(marker_revision, tuple(entries))

    async def hand_over(self, owner: bytes, head: LockQueueHead | None) -> bool:
        """Hands the lock to the first waiter, or frees it if there is none.

        Returns False, and does nothing, unless the lock's key has the value `owner`. `head` is an
        earlier read of the queue, if available.
        """
        is_held = Compare.value(self.name, "==", owner)
        for _ in range(_ATTEMPTS_MAX if self._marker else 0):
            is_same, writes = self._plan_handover(
                head or await self.head(), is_free=owner[0] % 4 == 0
            )
            done = await self._client.transaction(
                [is_held, is_same], [Delete(self.name), *writes], [Get(self.name)]
            )
            holder = done.results[0]
            if done.succeeded or not isinstance(holder, Record) or holder.value != owner:
                return done.succeeded
            head = None  # the queue has changed
        try:
            return await self._client.delete(self.name, if_value=owner)
        except ConditionFailed:
            return False

    def _plan_handover(
        self, head: LockQueueHead, *, is_free: bool
    ) -> tuple[Compare, list[Operation]]:
        """Builds the transaction that passes the lock to the first waiter in `head`, if any.

        Returns the transaction's condition, which holds as long as `head` is up to date, and
        its operations. With `is_free`, the transaction only notifies the waiter that the lock
        is free, and the waiter must take the lock itself.
        """
        if not head.entries:
            (is_empty,) = self.compare_empty(head.marker_revision)
            return is_empty, [Delete(self._marker)] if head.marker_revision else []
        entry, *others = head.entries
        writes: list[Operation] = [
            Put(entry.key, b"%s %s" % (_encode_ttl(entry.ttl_s), _FREE), entry.ttl_s)
        ]
        if not is_free:
            known = [(each.key[len(self._marker) :], _encode_ttl(each.ttl_s)) for each in others]
            writes = [
                Put(self.name, entry.owner, entry.ttl_s),
                Put(entry.key, b" ".join((_GIVEN, *chain(*known)))),  # the lock's revision + 1
                Delete(entry.key),
            ]
        return Compare.exists(entry.key), writes

    def notice_in(self, change: Change[bytes]) -> HandoverNotice | None:
        """Returns the notice that the lock was handed over or freed, if `change` has one.

        `change` is a change of a waiter's queue entry. Returns None if it carries no notice.
        """
        first_word, *words = (change.value or b"").split(b" ")
        if first_word == _GIVEN:
            pairs = zip(words[::2], words[1::2], strict=False)
            others = (_parse_entry(self._marker + key, ttl) for key, ttl in pairs)
            known = tuple(each for each in others if each is not None)
            return HandoverNotice(change.revision - 1, LockQueueHead(0, known) if known else None)
        return HandoverNotice() if words == [_FREE] else None


def _encode_ttl(ttl_s: float) -> bytes:
    """Encodes a TTL as the value of a queue entry: decimal milliseconds."""
    return b"%d" % round(1000 * ttl_s)


def _marker_key(prefix: bytes, name: bytes) -> bytes:
    """Returns the key that marks that the lock `name` has waiters, without `prefix`.

    Returns empty bytes if the lock cannot have a queue, because the queue's keys would be
    too long or would belong to another partition than the lock.
    """
    full = prefix + name
    marker = name + QUEUE_INFIX
    if routing_key(full) == full:
        marker += b"{%s}/" % full
    is_together = routing_key(prefix + marker) == routing_key(full)
    is_short = len(prefix + marker) + _ARRIVAL_DIGITS + 1 + _OWNER_DIGITS <= KEY_BYTES_MAX
    return marker if is_together and is_short else b""


def lock_and_owner_of(entry_key: bytes) -> tuple[bytes, bytes]:
    """Returns the full key of the lock that the full `entry_key` waits for, and its waiter's id."""
    marker = entry_key[: -(_ARRIVAL_DIGITS + 1 + _OWNER_DIGITS)]
    has_own_tag = marker.endswith(QUEUE_INFIX)
    lock = marker.removesuffix(QUEUE_INFIX) if has_own_tag else routing_key(marker)
    return lock, bytes.fromhex(entry_key[-_OWNER_DIGITS:].decode())


def _parse_entry(key: bytes, value: bytes) -> LockQueueEntry | None:
    """Parses a queue entry. Returns None if another program stored something else there."""
    try:
        owner, ttl_ms = bytes.fromhex(key[-_OWNER_DIGITS:].decode()), int(value.split()[0])
    except ValueError, IndexError:
        return None
    return LockQueueEntry(key, owner, ttl_ms / 1000)
