"""Watches: readers follow changing keys, stop at any point, and resume from a cursor.

The history checker compares the delivered changes with each other and with the writes.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore.client import AsyncClient
from kvstore.client.watch.change import Change, ChangeKind
from kvstore.client.watch.watch import AsyncWatch
from kvstore.cluster import levels
from kvstore.codec.tokens import decode_watch_cursor
from kvstore.errors import HistoryGone, KVStoreError, OutcomeUnknown
from kvstore.operations import Compare, Put
from kvstore.proof.judge import stream
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.operation import Kind
from kvstore.proof.workloads.lifetime import TTL_S
from kvstore.proof.workloads.session import Session
from kvstore.proof.workloads.workload import Workload

_REGISTERS: Final = (b"r0", b"r1", b"r2")
_COUNTER: Final = b"c"
_MORTALS: Final = (b"m0", b"m1")
"""Keys that have a TTL and are never deleted."""
_ELSEWHERE: Final = 8
"""The number of unwatched keys that may be in any partition."""
_WRITES_MAX: Final = 4
"""The most writes per step."""
_READS: Final = 0.4
"""Share of steps that read."""
_GOES_ON: Final = 0.7
"""Share of readers that resume where another reader stopped."""
_READS_S_MEAN: Final = 0.4
_PAUSE_S_MAX: Final = 1.0
_TAKEN_MAX: Final = 8
_LOOKS_EVERY_S: Final = 0.5
_BOOKMARKS_MAX: Final = 3
"""The most saved watch positions per prefix."""

Batches = AsyncIterator[Sequence[Change[bytes]]]


@dataclass(frozen=True, slots=True)
class Bookmark:
    """The saved position at which a watch reader stopped."""

    cursor: str
    position: Mapping[int, int]
    snapshot: tuple[stream.Change, ...]
    """The changes received so far from a snapshot that is not yet complete."""


class Watches(Workload):
    """Writes and watches keys under prefixes. The keys of each prefix share a partition."""

    name = "watch"
    objects = 2
    is_spread = True
    object_name = b"{%d.%d}/"

    def __init__(self, prefix: bytes) -> None:
        super().__init__(prefix)
        self._beside = prefix + b"beside/"
        """The prefix of keys that nobody watches."""
        self._bookmarks: dict[bytes, list[Bookmark]] = {}
        """The bookmarks of each prefix. Several readers may resume from the same one."""

    async def step(self, session: Session, random: Random) -> None:
        """Makes a few writes, or watches a prefix for a while."""
        prefix = self.draw_object(random)
        if random.random() > _READS:
            for _ in range(random.randint(1, _WRITES_MAX)):
                elsewhere = self._beside + b"%d" % random.randrange(_ELSEWHERE)
                await _write(session, random, prefix, self._beside + prefix, elsewhere)
            return
        if random.random() < 0.2:
            prefix = self._prefix  # the keys of all objects, in all partitions
        bookmarks = self._bookmarks.get(prefix)
        begin = random.choice(bookmarks) if bookmarks and random.random() < _GOES_ON else None
        if random.random() < 0.5:
            async with session.elsewhere() as other:
                await self._read(other, random, prefix, begin)
        else:
            await self._read(session, random, prefix, begin)

    async def _read(
        self, session: Session, random: Random, prefix: bytes, begin: Bookmark | None
    ) -> None:
        watch = _watch(session, prefix, begin, random)
        await self._follow(session, prefix, begin, watch, _at_leisure(watch, random))

    async def read_back(self, session: Session, key: bytes) -> None:
        """Reads the keys, then checks that a resumed watch and a new watch both catch up."""
        for name in (*_REGISTERS, *_MORTALS):
            with session.asking(Kind.GET, key + name) as answer:
                found = await session.client.read(key + name)
                answer.output, answer.receipt = found.value, found.receipt
        if (await session.client.cluster_map()).level < levels.ELASTIC:
            return  # a node of an older release, which has no change stream, may still come back
        last = found.receipt
        random = Random(key)
        for begin in (*self._bookmarks.get(key, ())[-1:], None):
            watch = _watch(session, key, begin, random)
            batches = _up_to(watch, last.partition, last.revision)
            await self._follow(session, key, begin, watch, batches)

    async def _follow(
        self,
        session: Session,
        prefix: bytes,
        begin: Bookmark | None,
        watch: AsyncWatch[bytes],
        batches: Batches,
    ) -> None:
        """Records everything that `watch` delivers, and leaves a bookmark where it ends.

        If the cluster has already discarded the next changes, the starting bookmark is dropped.
        """
        bookmarks = self._bookmarks.setdefault(prefix, [])
        try:
            async with watch:
                bookmark = await _taken_down(session, prefix, begin, watch, batches)
        except HistoryGone:
            bookmark = None
        if begin in bookmarks and (bookmark is None or len(bookmarks) == _BOOKMARKS_MAX):
            bookmarks.remove(begin)
        if bookmark is not None and len(bookmarks) < _BOOKMARKS_MAX:
            bookmarks.append(bookmark)


def _watch(
    session: Session, prefix: bytes, begin: Bookmark | None, random: Random
) -> AsyncWatch[bytes]:
    """Returns a watch that resumes at `start`, or else a new one, with or without a snapshot."""
    previous, keys_only = random.random() < 0.2, random.random() < 0.15
    if begin is not None:
        return session.client.watch(cursor=begin.cursor, previous=previous, keys_only=keys_only)
    watch = session.client.watch if random.random() < 0.5 else session.client.snapshot_and_watch
    return watch(prefix=prefix, previous=previous, keys_only=keys_only)


async def _at_leisure(watch: AsyncWatch[bytes], random: Random) -> Batches:
    """Yields batches for a while, like a reader that may pause or stop early."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + random.expovariate(1 / _READS_S_MEAN)
    while (left_s := until_s - loop.time()) > 0:
        if random.random() < 0.1:
            await asyncio.sleep(random.uniform(0, _PAUSE_S_MAX))
        yield await watch.take(random.randint(1, _TAKEN_MAX), wait_s=left_s)
        if random.random() < 0.15:
            return


async def _up_to(watch: AsyncWatch[bytes], partition: int, revision: int) -> Batches:
    """Yields batches until the watch has delivered every change up to `revision`."""
    while is_in_snapshot(watch) or watch.progress[partition] < revision:
        yield await watch.take(wait_s=_LOOKS_EVERY_S)


def is_in_snapshot(watch: AsyncWatch[bytes]) -> bool:
    """Returns whether `watch` is still delivering its snapshot."""
    return decode_watch_cursor(watch.cursor).covered is not None


async def _taken_down(
    session: Session,
    prefix: bytes,
    begin: Bookmark | None,
    watch: AsyncWatch[bytes],
    batches: Batches,
) -> Bookmark | None:
    """Records the changes in `batches` in the history, and returns where the watch stopped.

    Returns None if the watch cannot be resumed. A snapshot that is read in several parts is
    recorded with the last part.
    """
    began_so = is_in_snapshot(watch)
    after = watch.progress if begin is None else begin.position
    given = list(begin.snapshot) if begin is not None and began_so else []
    is_gone = False
    with session.asking(Kind.WATCH, prefix) as answer:
        try:
            async for batch in batches:
                given += [_told(each) for each in batch]
        except HistoryGone:
            is_gone = True
        position, ended_so = watch.progress, is_in_snapshot(watch)
        if ended_so:
            answer.stream = stream.Stream()
        else:
            answer.stream = stream.Stream({} if began_so else after, position, tuple(given))
    if is_gone:
        return None
    return Bookmark(watch.cursor, position, tuple(given) if ended_so else ())


def _told(change: Change[bytes]) -> stream.Change:
    """Converts `change` for the history. Raises Violation if an expiry is reported as a delete."""
    if change.kind is ChangeKind.DELETE and change.key.rpartition(b"/")[2] in _MORTALS:
        detail = f"{change.key!r} was not deleted at revision {change.revision}: it expired"
        raise Violation("kinds of changes", detail)
    return recorded_change(change)


def recorded_change(change: Change[bytes]) -> stream.Change:
    """Converts `change` to the form that histories use."""
    previous = change.previous
    return stream.Change(
        change.partition,
        change.revision,
        stream.ChangeKind(change.kind.value),
        change.key,
        change.value,
        None if previous is None else (previous.mod_revision, previous.value),
        is_snapshot=change.is_snapshot,
        transaction=change.transaction,
    )


async def _wait_for_revision(client: AsyncClient, key: bytes) -> None:
    """Waits until a cross-partition transaction's write to `key` has got its revision.

    Reading the key has that effect. The transaction returns earlier, and the partition could
    meanwhile give the next revision to another key.
    """
    try:
        await client.get(key)
    except KVStoreError as problem:
        raise OutcomeUnknown(f"the revision of {key!r} is not known: {problem}") from problem


async def _write(
    session: Session, random: Random, prefix: bytes, beside: bytes, elsewhere: bytes
) -> None:
    """Changes a key with `prefix`, using a random kind of write.

    May also change the key `beside` in the same partition, or `elsewhere` in another one.
    """
    client, value, share = session.client, session.new_value(), random.random()
    key = prefix + random.choice(_REGISTERS)
    if share < 0.3:
        with session.asking(Kind.PUT, key, value) as answer:
            answer.receipt = await session.put(key, value)
    elif share < 0.5:
        with session.asking(Kind.DELETE, key) as answer:
            answer.applied = await client.delete(key)
    elif share < 0.6:
        changes = [Put(beside, value), Put(key, value), Put(beside, value)]
        with session.asking(Kind.CAS, key, value) as answer:
            done = await client.transaction([Compare.absent(key)], changes)
            answer.applied = done.succeeded
    elif share < 0.65:
        with session.asking(Kind.PUT, key, value):
            async with client.begin() as transaction:
                transaction.put(key, value)
                transaction.put(elsewhere, value)
            await _wait_for_revision(client, key)
    elif share < 0.7:
        with session.asking(Kind.CAS, key, value) as answer:
            answer.receipt = await session.put(key, value, if_absent=True)
    elif share < 0.8:
        by, key = random.randint(1, 3), prefix + _COUNTER
        with session.asking(Kind.INCREMENT, key, b"%d" % by) as answer:
            answer.output = b"%d" % await client.increment(key, by)
    else:
        key, ttl_s = prefix + random.choice(_MORTALS), random.uniform(*TTL_S)
        with session.asking(Kind.PUT, key, value, ttl_s=ttl_s) as answer:
            answer.receipt = await session.put(key, value, ttl=ttl_s)
