"""A job: the commands of one connection that run together in a transaction."""

import asyncio
import sys
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Final, NamedTuple

from kvstore.gateways.redis.core.command import CommandCall, CommandFlag
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.core.observers import ReadObserver
from kvstore.gateways.redis.core.reads import LARGE_BYTES_MIN, LARGE_KEYS_MIN
from kvstore.gateways.redis.core.replies import Reply
from kvstore.gateways.redis.core.store import KEY_BYTES_MAX, UserStore
from kvstore.gateways.redis.server.absent_keys import AbsentKeys
from kvstore.gateways.redis.tree.ahead import PagesAhead

_SNAPSHOT_KEYS_MIN: Final = 4096
"""A job that only reads this many keys uses a snapshot at once."""
_SNAPSHOT_AFTER_CONFLICTS: Final = 2
SEEN_TO_CHANGE: Final = -1
"""Replaces the revision of a watched key, so that EXEC fails whatever becomes of the key."""
_NONE: Final[Mapping[bytes, int]] = MappingProxyType({})


def _never() -> bool:
    return False


class JobRequest(NamedTuple):
    """Commands that a connection submits to run in one transaction, with the connection's state."""

    calls: Sequence[CommandCall]
    database: int
    protocol: int
    may_block: bool = False
    watched: Mapping[bytes, int] = _NONE
    """The stored keys of WATCH with their revisions, or 0 for an absent key."""
    absent_keys: AbsentKeys | None = None
    """The keys of `watched` that were absent."""
    is_pipeline: bool = False
    """Whether the calls are only pipelined, and so may run separately after a failure."""
    stream_ends: Mapping[bytes, int] = _NONE
    """The ids that `$` stands for in XREAD, by stored key, if not the streams' last ids."""
    is_abandoned: Callable[[], bool] = _never
    """Whether the client has left, so that no further attempt may run the commands."""
    is_awaited: Callable[[], bool] = _never
    """Whether the client still waits for the reply, so that a commit in doubt goes on."""
    is_multi: bool = False
    watching: dict[bytes, int] | None = None
    """Between WATCH and EXEC, the connection's `watched`, which the commands may update."""
    tracked: ReadObserver | None = None
    """The request, if client tracking follows it."""
    arrival: int = 0
    """For a blocking command, its place in the order of arrival."""


class JobReplies(NamedTuple):
    """The replies of commands that ran together in one transaction."""

    replies: list[Reply]
    database: int
    """The database that is selected afterwards."""
    stream_ends: Mapping[bytes, int] = _NONE
    """The last ids of the streams that a blocking XREAD has read, by stored key."""


class WatchedKeyChanged(Exception):
    """The job did not run, because a key has changed since WATCH."""


class TooSlowToShare(Exception):
    """The commands are so slow that a shared transaction might time out. Each must run alone."""


JobResult = JobReplies | Exception
"""A job's result, including WatchedKeyChanged and JobBlocked. Other exceptions are failures."""


class CommandJob:
    """Commands that must run in one transaction, and what the scheduler knows about them.

    A job without commands only serves the blocked commands of a key.
    """

    def __init__(self, work: JobRequest, store: UserStore, loop: asyncio.AbstractEventLoop) -> None:
        self.work = work
        self.result: asyncio.Future[JobResult] = loop.create_future()
        """The job's future. Cancelling it withdraws a job that has not started."""
        self.submitted_s = loop.time()
        self.timeout_factor = 1.125
        """For how many timeouts after its submission the job may begin an attempt.

        That is more than one, so that the job outlasts an earlier job that times out.
        """
        self.attempts = 0
        self.conflicts = 0
        """The attempts that failed because another transaction changed a key of this job."""
        self.conflict_key: bytes | None = None
        """The key on which the job keeps conflicting. It shares only with other users of it."""
        self.runs_alone = False
        self.is_large = False
        """Whether the job needs LONG_TIMEOUT_S."""
        self.woken_key: bytes | None = None
        """For a job without commands, the key whose blocked commands it serves."""
        self.waiters_max = sys.maxsize
        """How many blocked commands the job may serve."""
        self.takes_turns = True
        """False once a full disk has refused the job, which may only delete the keys it lists."""
        self.size = 0
        self.keys = set(work.watched)
        """The stored keys that the job is expected to use."""
        self.reads: list[bytes] = []
        """The stored keys that the job is expected to read: a subset of `keys`."""
        self.touched: dict[bytes, None] = {}
        """The stored keys and channels that the job's last attempt used, declared or not."""
        self.has_effects = False
        """Whether the job's last attempt wrote or published anything."""
        self.is_read_only = not work.watched
        """Whether the job's commands are declared to only read, and no keys are under WATCH."""
        self.may_use_snapshot = not work.watched and bool(work.calls)
        self.may_predict = True
        """Whether an attempt may start from recent values instead of reading them."""
        self.ahead = PagesAhead(store.client)
        knows_database = True
        for call in work.calls:
            knows_database = knows_database and call.command.name != "SELECT"
            self._add_call(call)
            if knows_database:
                self._add_keys(call, store.layout)
        if self.size >= LARGE_BYTES_MIN or max(len(self.keys), len(work.calls)) >= LARGE_KEYS_MIN:
            self.is_large = self.runs_alone = True

    def _add_call(self, call: CommandCall) -> None:
        flags = call.command.flags
        if CommandFlag.READONLY not in flags:
            self.is_read_only = False
        if CommandFlag.WRITE in flags:
            self.may_use_snapshot = False
        if CommandFlag.ALONE in flags:
            self.runs_alone = True
        self.size += sum(map(len, call.arguments))

    def _add_keys(self, call: CommandCall, layout: KeyLayout) -> None:
        is_read = CommandFlag.NO_PREFETCH not in call.command.flags
        for name in call.keys:
            key = layout.key(self.work.database, name)
            if is_read and len(key) <= KEY_BYTES_MAX and key not in self.keys:
                self.reads.append(key)
            self.keys.add(key)
        if call.command.name == "PUBLISH":
            self.keys.add(layout.channel(call.arguments[0]))

    @property
    def is_blocking(self) -> bool:
        """Whether the job is a blocking command, outside of MULTI."""
        return self.work.may_block and CommandFlag.BLOCKING in self.work.calls[0].command.flags

    @property
    def uses_all_keys(self) -> bool:
        """Whether a command of the job lists or deletes a whole database."""
        return any(call.uses_all_keys for call in self.work.calls)

    @property
    def needs_snapshot(self) -> bool:
        """Whether the job seems to only read, and could otherwise starve beside a busy writer."""
        return self.may_use_snapshot and (
            self.conflicts >= (1 if self.is_large else _SNAPSHOT_AFTER_CONFLICTS)
            or (self.is_read_only and len(self.reads) >= _SNAPSHOT_KEYS_MIN)
        )

    def can_share_with(self, other: CommandJob) -> bool:
        """Returns whether the two jobs may run in one transaction."""
        return (
            not (self.runs_alone or other.runs_alone)
            and self.needs_snapshot == other.needs_snapshot
            and (self.conflict_key is None or self.conflict_key in other.keys)
            and (other.conflict_key is None or other.conflict_key in self.keys)
        )

    def declare_touched(self, read: Mapping[bytes, None]) -> None:
        """Adds the keys of the last attempt to the job's keys. `read` has those that were read.

        The next attempt then fetches them at once, and takes turns with their other users.
        """
        self.reads += [key for key in self.touched if key in read and key not in self.keys]
        self.keys.update(self.touched)
