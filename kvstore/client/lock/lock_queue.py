"""The queue of those who wait for a lock: where it is stored, and how the lock goes to the next.

A waiter has a *place*: a key beside the lock's, which it keeps alive as a holder does its lock. The
value is the lifetime that the lock is to have when this waiter gets it, in milliseconds. The *sign*
is there while somebody waits, and expires some time after the last waiter has gone:

    nightly                                              the lock
    nightly/queue/{nightly}/                             the sign
    nightly/queue/{nightly}/00000000000004d2/5f0c…       a place
    {jobs}nightly/queue/                                 the sign of the lock {jobs}nightly
    {jobs}nightly/queue/0000000000000a2f/8d11…           a place

Places sort by the first number: the index of the partition's log at which the waiter found the lock
held. The second is the value that the lock has while this waiter holds it.

Whoever releases a lock gives it to the first place in one transaction, so nobody comes between. The
transaction puts the place once more, with the value "given", and deletes it. Its waiter follows the
place by the change stream, and so hears that it has the lock. The value goes on with the places
that come next, as far as they are known: so the waiter need not look for them later.

Programs of release 0.1.0 have no places: they try again and again. So that they get a turn, too,
one release in four frees the lock, and tells the first place by adding "free" to its value. Only
the first place takes a free lock. Any other waiter that finds the lock free gives it to the first.

Programs with different releases of this library share these keys: never change what they mean.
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
    from kvstore.client.async_client import AsyncClient

SIGN_TTL_S_MIN: Final = 10.0
"""Waiters renew the sign more often than this. So one with a short TTL cannot let the sign expire
while others still wait."""
_MARK: Final = b"/queue/"
_ARRIVAL_DIGITS: Final = 16
_OWNER_DIGITS: Final = 32
_GIVEN: Final = b"given"
_FREE: Final = b"free"
_KNOWN_MAX: Final = 8
"""Places that are looked for at once."""
_TRIES_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class Place:
    """One waiter's place."""

    key: bytes
    owner: bytes
    """What the lock's key has while this waiter holds it."""
    ttl_s: float


@dataclass(frozen=True, slots=True)
class Head:
    """The head of the queue at some time."""

    sign_revision: int = 0
    """0: there was no sign, so nobody waited."""
    places: tuple[Place, ...] = ()
    """The first ones; none: nobody waited."""


@dataclass(frozen=True, slots=True)
class Call:
    """What a waiter hears when its turn has come."""

    token: int = 0
    """With which it was given the lock; 0: the lock is free."""
    ahead: Head | None = None
    """Who comes next, if that is known."""


class LockQueue:
    """The queue of the lock `name`, a key of `client`, which puts `prefix` before it."""

    def __init__(self, client: AsyncClient, prefix: bytes, name: bytes) -> None:
        self.name = name
        self.key = prefix + name
        self._client = client
        self._prefix = prefix
        self._sign = _sign(prefix, name)

    @property
    def is_possible(self) -> bool:
        """Whether the name of the lock allows other keys in its partition."""
        return bool(self._sign)

    # --- for those who wait

    def last_place(self, owner: bytes) -> bytes:
        """The key of a place behind all that there are."""
        arrival = self._client.index_of(self.name)
        return self._sign + b"%0*x/%s" % (_ARRIVAL_DIGITS, arrival, owner.hex().encode())

    def is_empty(self, sign_revision: int = 0) -> list[Compare]:
        """Whether nobody waits: there is no sign, or it is unchanged since a look at the queue
        found it at `sign_revision` and without places."""
        return [Compare.mod_revision(self._sign, "==", sign_revision)] if self._sign else []

    def get_sign(self) -> list[Operation]:
        """Reads the sign, if the lock can have one. Its version counts the renewals of places."""
        return [Get(self._sign)] if self._sign else []

    def full(self, place: bytes) -> bytes:
        """The whole key of `place`."""
        return self._prefix + place

    def keeping(self, place: bytes, ttl_s: float) -> list[Operation]:
        """What keeps a place."""
        return [Put(place, _kept(ttl_s), ttl_s), Put(self._sign, b"", max(ttl_s, SIGN_TTL_S_MIN))]

    async def give_to_first(self, head: Head, timeout_s: float) -> None:
        """Gives the lock to the first place of `head`, if the lock is free and the place exists."""
        is_there, gives = self._next(head, is_free=False)
        may_give = [Compare.absent(self.name), is_there]
        with suppress(OutcomeUnknown):  # the next try will tell
            await self._client.transaction(may_give, gives, timeout_s=timeout_s)

    # --- for those who release the lock

    async def head(self, timeout_s: float | None = None) -> Head:
        """As it is now."""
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
        """Gives the lock of `owner` to the first in the queue, or frees it if nobody waits.

        `head` is how the queue was some time ago, if that is known.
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
            head = None  # it has changed meanwhile
        await self._client.delete(self.name, if_value=owner)

    def _next(self, head: Head, *, is_free: bool) -> tuple[Compare, list[Operation]]:
        """What must hold for `head` to be still true, and what then follows on a release."""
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
                Put(place.key, b" ".join((_GIVEN, *chain(*known)))),  # the next revision
                Delete(place.key),
            ]
        return Compare.exists(place.key), goes_on

    def call_in(self, change: Change[bytes]) -> Call | None:
        """What a change of its place tells a waiter; None: nothing new."""
        said, *words = (change.value or b"").split(b" ")
        if said == _GIVEN:
            pairs = zip(words[::2], words[1::2], strict=False)
            others = (_place(self._sign + key, ttl) for key, ttl in pairs)
            known = tuple(each for each in others if each is not None)
            return Call(change.revision - 1, Head(0, known) if known else None)
        return Call() if words == [_FREE] else None


def _kept(ttl_s: float) -> bytes:
    return b"%d" % round(1000 * ttl_s)


def _sign(prefix: bytes, name: bytes) -> bytes:
    """The key of the sign, without `prefix`. Empty: the name of the lock allows none."""
    full = prefix + name
    sign = name + _MARK
    if routing_key(full) == full:
        sign += b"{%s}/" % full
    is_together = routing_key(prefix + sign) == routing_key(full)
    is_short = len(prefix + sign) + _ARRIVAL_DIGITS + 1 + _OWNER_DIGITS <= KEY_BYTES_MAX
    return sign if is_together and is_short else b""


def _place(key: bytes, value: bytes) -> Place | None:
    """None: another program has put something else there."""
    try:
        owner, ttl_ms = bytes.fromhex(key[-_OWNER_DIGITS:].decode()), int(value.split()[0])
    except (ValueError, IndexError):
        return None
    return Place(key, owner, ttl_ms / 1000)
