"""Records the users and roles in an archive when they change, and finds those of a given time.

A file is valid until the next one, but only while its writer runs: the next process may lack the
right to read users, or be of release 0.11.0, which has users only in its bases.

The names of these files follow no sequence, so an *index* lists those that must exist.
"""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import pairwise, takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

import xxhash

from kvstore.backup.file_format import USERS_BYTES_MAX
from kvstore.backup.reader import BackupReader
from kvstore.datatools.archive.names import (
    USERS,
    USERS_INDEX,
    Base,
    Increment,
    UsersVersion,
    parse_users,
)
from kvstore.datatools.archive.reading import DamagedFile, verify_increment
from kvstore.datatools.archive.store import Store
from kvstore.datatools.archive.timeline import Timeline
from kvstore.security.access import Access
from kvstore.security.access_format import decode_access, encode_access

if TYPE_CHECKING:
    from kvstore.datatools.archive.tail import Tail

_GAP_S: Final = 10.0
"""If the users have changed between two reads that are further apart, that time is a gap."""
_CHECKSUM_BYTES: Final = 8
_LOOK_EVERY_S: Final = 60.0
"""How often a writer looks whether the index and its newest file still exist."""
_INDEXED_MAX: Final = 20_000
"""The index lists this many of the newest files."""
_INDEX_BYTES_MAX: Final = 100 * _INDEXED_MAX
_UNSURE: Final = "nothing shows whether all files of users are there"


class FoundUsers(NamedTuple):
    """The users and roles for a restore."""

    access: Access | None
    time_ms: int
    """When the backup read them."""
    is_current: bool
    """Whether the backup would have recorded a change between then and the restored time."""
    confirmed_ms: int
    """Unless they are current, the last time at which they were known to be the cluster's."""
    lost: UsersVersion | None = None
    """A damaged or missing file whose change of the users `access` may lack."""


class UsersWriter:
    """Adds the files of users for one process."""

    def __init__(
        self, store: Store, tail: Tail, monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        """Call this before the process adds an increment to `tail`."""
        self._store = store
        self._tail = tail
        self._monotonic_s = monotonic_s
        self._stored: Access | None = None
        self._mark, self._latest_ms = tail.number, tail.confirmed_ms + 1
        self._gap = self._version(is_gap=True) if tail.number else None
        """The file that says that the users are unknown since they were last read."""
        self._gap_due_s = monotonic_s()
        self._newest: str | None = None
        """The name of the file that has `_stored`."""
        self._look_due_s = monotonic_s() + _LOOK_EVERY_S

    def save_index(self) -> None:
        """Adds all files to the index, and drops those that no time needs any more. Blocks."""
        timeline = Timeline(self._store)
        listed = _listed(self._store)
        names = sorted(listed | _missing(timeline, _indexed(timeline), listed))[-_INDEXED_MAX:]
        with self._store.draft() as draft:
            draft.write(
                json.dumps({"files": names, "checksum": _checksum(names)}, indent=1).encode()
            )
            self._store.publish(draft, USERS_INDEX)

    def replace_missing_files(self) -> None:
        """Now and then, makes sure that a deleted file does not hide the present users. Blocks."""
        if self._monotonic_s() < self._look_due_s:
            return
        if not self._store.has(USERS_INDEX):
            self.save_index()
        if self._newest is not None and not self._store.has(self._newest):
            self._stored = None
        self._look_due_s = self._monotonic_s() + _LOOK_EVERY_S

    def record_gap(self) -> None:
        """Stores that the users are unknown since they were last read. Blocks."""
        if self._gap is not None:
            self._publish(self._gap, b"")
            self._gap = None

    def record(self, access: Access, now_ms: int) -> int:
        """Stores `access` if it has changed, and returns the bytes written. Blocks."""
        has_changed = access != self._stored
        if has_changed and self._monotonic_s() >= self._gap_due_s:
            self.record_gap()
        # The names of one mark must ascend, even if the clock is set back.
        mark = self._tail.number
        self._latest_ms = max(now_ms, self._latest_ms + 1) if mark == self._mark else now_ms
        self._mark, data = mark, b""
        if has_changed:
            data = encode_access(access)
            data = xxhash.xxh3_64_digest(data) + data
            self._publish(self._version(is_gap=False), data)
        self._stored = access
        self._latest_ms += 1
        self._gap, self._gap_due_s = self._version(is_gap=True), self._monotonic_s() + _GAP_S
        return len(data)

    def _version(self, *, is_gap: bool) -> UsersVersion:
        return UsersVersion(self._mark, self._tail.writer, self._latest_ms, is_gap)

    def _publish(self, version: UsersVersion, data: bytes) -> None:
        self._stored = None  # an upload that fails may still have arrived
        with self._store.draft() as draft:
            draft.write(data)
            self._store.publish(draft, version.name)
        self._newest = None if version.is_gap else version.name
        self.save_index()


def find_users(
    timeline: Timeline, base: Base, contents: BackupReader, last: Increment, at_ms: int | None
) -> FoundUsers:
    """Returns the users at `at_ms`, or the newest. `last` leads to the mark that is restored.

    If the archive lacks the users of that time, returns older ones, which may be those of `base`.
    """
    taken_ms = contents.header.taken_ms
    in_base = FoundUsers(contents.users, taken_ms, is_current=False, confirmed_ms=taken_ms)
    # The clock may have been set back since an earlier chain.
    versions = [
        each
        for each in takewhile(lambda each: each.mark <= last.number, list_users(timeline))
        if at_ms is None or each.time_ms <= at_ms or each.mark < base.chain
    ]
    lost: UsersVersion | None = None
    for each, following in reversed(list(pairwise([*versions, None]))):
        if each is None or each.is_gap:
            continue
        is_current = following is None and _is_last_writer(each, last)
        end = following if following and _is_gap_after(following, each) else each
        is_after_base = end.mark >= base.chain and end.time_ms > in_base.time_ms
        if not (is_current or is_after_base or in_base.access is None):
            break
        if (access := _read(timeline, each)) is not None:
            if in_base.access is not None and in_base.access.epoch > access.epoch:
                break  # the file of a later change is missing
            return FoundUsers(access, each.time_ms, is_current, end.time_ms, lost)
        if in_base.access is not None and (each.mark < base.chain or each.time_ms < taken_ms):
            break  # the base has this change
        lost = each
    return in_base._replace(lost=lost)


def _is_last_writer(version: UsersVersion, last: Increment) -> bool:
    """Returns whether no other process has added `last` since `version` was written."""
    is_later = version.mark == last.number and version.writer > last.writer
    return is_later or version.writer == last.writer


def _is_gap_after(gap: UsersVersion, version: UsersVersion) -> bool:
    """Returns whether `gap` tells until when the writer of `version` has read the users."""
    return gap.is_gap and gap.writer <= version.writer + 1


def list_users(timeline: Timeline) -> list[UsersVersion]:
    """Returns the files that count, in order. Includes the missing ones, and reports them."""
    indexed = _indexed(timeline)  # first, so that it names no file newer than the listing
    listed = _listed(timeline.store)
    missing = _missing(timeline, indexed, listed)
    if missing:  # the backup may just have deleted old files
        missing = _missing(Timeline(timeline.store), missing, listed)
    versions = list(_versions(listed | missing))
    for name in (each.name for each in versions if each.name in missing):
        timeline.report(name, f"{timeline.store.describe(name)} is missing")
    return versions


def check_users(timeline: Timeline) -> None:
    """Reads all files of users, and reports the damaged and missing ones to `timeline`."""
    store = timeline.store
    for each in list_users(timeline):
        if not each.is_gap:
            _read(timeline, each)
    # A process that stores watermarks has written the index before its first increment.
    if newest := next(timeline.increments(timeline.newest_number), None):
        with suppress(DamagedFile):
            if verify_increment(store, newest).watermarks and not store.has(USERS_INDEX):
                timeline.report(USERS_INDEX, f"{store.describe(USERS_INDEX)} is missing: {_UNSURE}")


def superseded_users(store: Store, base: Base) -> list[str]:
    """Returns the names of the files of users that no time from `base` on needs."""
    listed = _listed(store)
    needed = _oldest_needed(listed, base)
    return sorted(name for name in listed if name < needed)


def _oldest_needed(names: Iterable[str], base: Base) -> str:
    earlier = (each.name for each in _versions(names) if each.mark < base.first and not each.is_gap)
    return max(earlier, default="")


def _listed(store: Store) -> set[str]:
    return {name for name, _size in store.files(USERS) if parse_users(name)}


def _missing(timeline: Timeline, indexed: set[str], listed: set[str]) -> set[str]:
    """Returns those of the `indexed` files that are not `listed`, although a time needs them."""
    needed = _oldest_needed(indexed | listed, timeline.bases[0]) if timeline.bases else ""
    return {name for name in indexed - listed if name >= needed}


def _indexed(timeline: Timeline) -> set[str]:
    """Returns the names in the index. Releases up to 0.16.0 wrote none."""
    store = timeline.store
    try:
        index = json.loads(store.read_tagged(USERS_INDEX, _INDEX_BYTES_MAX)[0])
        if index["checksum"] == _checksum(index["files"]):
            return set(index["files"])
    except FileNotFoundError:
        return set()
    except ValueError, LookupError, TypeError:
        pass
    timeline.report(USERS_INDEX, f"{store.describe(USERS_INDEX)} is damaged: {_UNSURE}")
    return set()


def _checksum(names: list[str]) -> str:
    return xxhash.xxh3_64_hexdigest("\n".join(names).encode())


def _versions(names: Iterable[str]) -> Iterator[UsersVersion]:
    """Yields the files in order, except those that a writer added after it was replaced."""
    writer = 0
    for name in sorted(names):
        if (version := parse_users(name)) and version.writer >= writer:
            writer = version.writer
            yield version


def _read(timeline: Timeline, version: UsersVersion) -> Access | None:
    """Returns the users in a file, or None if the file is damaged or missing."""
    with suppress(FileNotFoundError):
        data, _tag = timeline.store.read_tagged(version.name, _CHECKSUM_BYTES + USERS_BYTES_MAX)
        checksum, encoded = data[:_CHECKSUM_BYTES], data[_CHECKSUM_BYTES:]
        if checksum == xxhash.xxh3_64_digest(encoded):
            return decode_access(encoded)
        timeline.report(version.name, f"{timeline.store.describe(version.name)} is damaged")
    return None
