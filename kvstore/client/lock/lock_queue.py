"""The queue of a lock's waiters: how it is stored, and how the lock is handed over.

Each waiter has an entry: a key next to the lock's, which the waiter renews as a holder
renews its lock. The value is the TTL in milliseconds that the lock gets when this waiter acquires
it. A marker key exists while there are waiters, and expires some time after the last one:

    nightly                                              the lock
    nightly/queue/{nightly}/                             the marker
    nightly/queue/{nightly}/00000000000004d2/5f0c…       an entry
    {jobs}nightly/queue/                                 the marker of the lock {jobs}nightly
    {jobs}nightly/queue/0000000000000a2f/8d11…           an entry

Entries sort by the first number: the partition's log index at which the waiter found the lock held.
The second number is the lock's value while this waiter holds it.

A release hands the lock to the first waiter in one transaction, so nobody can cut in. The
transaction sets the entry to "given" and then deletes it. The waiter watches its entry, and so
learns that it has the lock. The value also lists the next entries, as far as they are known, so the
new holder need not look them up.

Clients of release 0.1.0 have no entries and only poll. To give them a turn, one release in four
frees the lock instead, and notifies the first waiter by appending "free" to its entry. Only the
first waiter takes a free lock. Any other waiter that finds the lock free hands it to the first.

Clients of different releases share these keys, so never change their meaning.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final

from kvstore.client.watch.change import Change
from kvstore.codec.limits import KEY_BYTES_MAX
from kvstore.codec.record import Record
from kvstore.codec.tags import routing_key
from kvstore.errors import OutcomeUnknown
from kvstore.operations import Compare, Delete, Get, Operation, Put

if TYPE_CHECKING:
    from kvstore.client.lock.lock_client import LockClient

SIGN_TTL_S_MIN: Final = 10.0
"""The minimum TTL of the queue's marker key.

Waiters renew the marker more often than this, so a waiter with a short TTL cannot make it expire
while others still wait.
"""
_MARK: Final = b"/queue/"
_ARRIVAL_DIGITS: Final = 16
_OWNER_DIGITS: Final = 32
_GIVEN: Final = b"given"
_FREE: Final = b"free"
_KNOWN_MAX: Final = 8
"""The number of queue entries that one lookup reads."""
_TRIES_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class Place:
    """One waiter's entry in the queue of a lock."""

    key: bytes
    owner: bytes
    """The value of the lock's key while this waiter holds the lock."""
    ttl_s: float


@dataclass(frozen=True, slots=True)
class Head:
    """The first waiters in a lock's queue, as they were when it was read."""

    sign_revision: int = 0
    """The revision of the queue's marker key, or 0 if it was absent (there were no waiters)."""
    places: tuple[Place, ...] = ()
    """The first entries. Empty if there were no waiters."""


@dataclass(frozen=True, slots=True)
class Call:
    """The notification that a lock was handed to a waiter, or is free for it to take."""

    token: int = 0
    """The fencing token of the handed-over lock, or 0 if the lock is free to take."""
    ahead: Head | None = None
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
        self._sign = _sign(prefix, name)

    @property
    def is_possible(self) -> bool:
        """Whether the lock's name allows queue keys in the same partition."""
        return bool(self._sign)

    # --- for waiters

    def last_place(self, owner: bytes) -> bytes:
        """Returns the key for a new entry at the end of the queue."""
        arrival = self._client.index_of(self.name)
        return self._sign + b"%0*x/%s" % (_ARRIVAL_DIGITS, arrival, owner.hex().encode())

    def is_empty(self, sign_revision: int = 0) -> list[Compare]:
        """Returns transaction comparisons that hold if the lock has no waiters.

        They require that the queue's marker key is absent, or is still at `marker_revision`, a
        revision at which the queue was seen to be empty.
        """
        return [Compare.mod_revision(self._sign, "==", sign_revision)] if self._sign else []

    def get_sign(self) -> list[Operation]:
        """Returns a Get of the queue's marker key, if there is one. Its version counts renewals."""
        return [Get(self._sign)] if self._sign else []

    def full(self, place: bytes) -> bytes:
        """Returns `entry_key` with the client's prefix."""
        return self._prefix + place

    def keeping(self, place: bytes, ttl_s: float) -> list[Operation]:
        """Returns the writes that create or renew a queue entry and the queue's marker key."""
        return [Put(place, _kept(ttl_s), ttl_s), Put(self._sign, b"", max(ttl_s, SIGN_TTL_S_MIN))]

    async def give_to_first(self, head: Head, timeout_s: float) -> None:
        """Hands a free lock to the first waiter in `head`, if that waiter is still queued."""
        is_there, gives = self._next(head, is_free=False)
        may_give = [Compare.absent(self.name), is_there]
        with suppress(OutcomeUnknown):  # the next attempt reveals the outcome
            await self._client.transaction(may_give, gives, timeout_s=timeout_s)

    # --- for holders that release the lock

    async def head(self, timeout_s: float | None = None) -> Head:
        """Reads the current front of the queue."""
        found = self._client.scan_records(
            prefix=self._sign, limit=1 + _KNOWN_MAX, timeout_s=timeout_s
        )
        sign_revision, places = 0, list[Place]()
        async for key, record in found:
            if key == self._sign:
                sign_revision = record.mod_revision
            elif place := _place(key, record.value):
                places.append(place)
        return Head(sign_revision, tuple(places))

    async def pass_on(self, owner: bytes, head: Head | None) -> None:
        """Hands the lock of `owner` to the first waiter, or frees it if there is none.

        `head` is an earlier read of the queue, if available.
        """
        is_held = Compare.value(self.name, "==", owner)
        for _ in range(_TRIES_MAX if self._sign else 0):
            is_same, goes_on = self._next(head or await self.head(), is_free=owner[0] % 4 == 0)
            done = await self._client.transaction(
                [is_held, is_same], [Delete(self.name), *goes_on], [Get(self.name)]
            )
            holder = done.results[0]
            if done.succeeded or not isinstance(holder, Record) or holder.value != owner:
                return
            head = None  # the queue has changed
        await self._client.delete(self.name, if_value=owner)

    def _next(self, head: Head, *, is_free: bool) -> tuple[Compare, list[Operation]]:
        """Builds the transaction that passes the lock to the first waiter in `head`, if any.

        Returns a comparison that holds while `head` is still valid, and the operations. With
        `is_free`, the waiter is only notified, and takes the lock itself.
        """
        if not head.places:
            (is_empty,) = self.is_empty(head.sign_revision)
            return is_empty, [Delete(self._sign)]
        place, *others = head.places
        goes_on: list[Operation] = [
            Put(place.key, b"%s %s" % (_kept(place.ttl_s), _FREE), place.ttl_s)
        ]
        if not is_free:
            known = [(each.key[len(self._sign) :], _kept(each.ttl_s)) for each in others]
            goes_on = [
                Put(self.name, place.owner, place.ttl_s),
                Put(place.key, b" ".join((_GIVEN, *chain(*known)))),  # the lock's revision + 1
                Delete(place.key),
            ]
        return Compare.exists(place.key), goes_on

    def call_in(self, change: Change[bytes]) -> Call | None:
        """Returns the notification that a change of a waiter's queue entry carries, or None."""
        said, *words = (change.value or b"").split(b" ")
        if said == _GIVEN:
            pairs = zip(words[::2], words[1::2], strict=False)
            others = (_place(self._sign + key, ttl) for key, ttl in pairs)
            known = tuple(each for each in others if each is not None)
            return Call(change.revision - 1, Head(0, known) if known else None)
        return Call() if words == [_FREE] else None


def _kept(ttl_s: float) -> bytes:
    """Encodes a TTL as the value of a queue entry: decimal milliseconds."""
    return b"%d" % round(1000 * ttl_s)


def _sign(prefix: bytes, name: bytes) -> bytes:
    """Returns the queue's marker key without `prefix`. Empty if the name allows no queue."""
    full = prefix + name
    sign = name + _MARK
    if routing_key(full) == full:
        sign += b"{%s}/" % full
    is_together = routing_key(prefix + sign) == routing_key(full)
    is_short = len(prefix + sign) + _ARRIVAL_DIGITS + 1 + _OWNER_DIGITS <= KEY_BYTES_MAX
    return sign if is_together and is_short else b""


def _place(key: bytes, value: bytes) -> Place | None:
    """Parses a queue entry. Returns None if another program stored something else there."""
    try:
        owner, ttl_ms = bytes.fromhex(key[-_OWNER_DIGITS:].decode()), int(value.split()[0])
    except (ValueError, IndexError):
        return None
    return Place(key, owner, ttl_ms / 1000)
