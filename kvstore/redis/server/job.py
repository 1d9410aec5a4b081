"""A job: the commands of one connection that run together in a transaction."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Final, NamedTuple

from kvstore.redis.core.buffer import TransactionBuffer
from kvstore.redis.core.command import CommandCall, CommandFlag
from kvstore.redis.core.layout import KeyLayout
from kvstore.redis.core.replies import Reply
from kvstore.redis.core.store import KEY_BYTES_MAX
from kvstore.redis.core.transaction import CommandBlocked, RedisTransaction

_LONG_JOB_ARGUMENTS: Final = 4096


class JobRequest(NamedTuple):
    """Commands that a connection submits to run in one transaction, with the connection's state."""

    calls: Sequence[CommandCall]
    database: int
    protocol: int
    may_block: bool = False
    watched: Mapping[bytes, int] = MappingProxyType({})
    """The stored keys of WATCH with their revisions, or 0 for an absent key."""
    is_pipeline: bool = False
    """Whether the calls are only pipelined, and so may run separately after a failure."""


class JobReplies(NamedTuple):
    """The replies of commands that ran together in one transaction."""

    replies: list[Reply]
    database: int
    """The database that is selected afterwards."""


class WatchedKeyChanged(Exception):
    """The job did not run, because a key has changed since WATCH."""


class TooSlowToShare(Exception):
    """The commands are so slow that a shared transaction might time out. Each must run alone."""


class NeedsMoreTime(Exception):
    """A job has spent much of its timeout on a large collection, and must rerun with more time."""


JobResult = JobReplies | Exception
"""A job's result, including CommandBlocked and WatchedKeyChanged. Other exceptions are failures."""


class CommandJob:
    """Commands that must run in one transaction, with the keys, size and attempts that the
    scheduler tracks for them.
    """

    def __init__(
        self, work: JobRequest, layout: KeyLayout, loop: asyncio.AbstractEventLoop
    ) -> None:
        self.work = work
        self.result: asyncio.Future[JobResult] = loop.create_future()
        """The job's future. Cancelling it withdraws a job that has not started."""
        self._loop = loop
        self.submitted_s = loop.time()
        self.attempts = 0
        self.runs_alone = False
        self.is_long = False
        """Whether the job changes so many pages that it needs LONG_TIMEOUT_S."""
        self.size = 0
        self.keys = set(work.watched)
        """The stored keys that the job is expected to use."""
        self.reads: list[bytes] = []
        """The stored keys that the job is expected to read: a subset of `keys`."""
        self.written: list[bytes] = []
        """The stored keys that the job's last attempt wrote."""
        self.has_effects = False
        """Whether the job's last attempt wrote or published anything."""
        for call in work.calls:
            if call.command.name == "SELECT":
                break  # later keys are in a database that is not known yet
            self._add_call(call, layout)

    @property
    def is_read_only(self) -> bool:
        """Whether the job's commands only read, and no keys are under WATCH."""
        calls = self.work.calls
        return not self.work.watched and all(
            CommandFlag.READONLY in each.command.flags for each in calls
        )

    def _add_call(self, call: CommandCall, layout: KeyLayout) -> None:
        """Adds the keys of `call` to the job's keys, and its size to the job's size.

        Also decides whether the job must run alone, without sharing a transaction.
        """
        flags = call.command.flags
        is_read = CommandFlag.NO_PREFETCH not in flags
        for name in call.keys:
            key = layout.key(self.work.database, name)
            self.keys.add(key)
            if is_read and len(key) <= KEY_BYTES_MAX:
                self.reads.append(key)
        if len(call.arguments) > _LONG_JOB_ARGUMENTS and not self.work.is_pipeline:
            self.is_long = True
        self.runs_alone = self.runs_alone or self.is_long or CommandFlag.ALONE in flags
        self.size += sum(map(len, call.arguments))

    async def attempt(self, buffer: TransactionBuffer, until_s: float) -> JobResult:
        """Runs the job's commands in the transaction of `buffer`, and returns their result.

        Raises TooSlowToShare if a command ends after `until_s`.
        """
        work, savepoint = self.work, buffer.savepoint()
        self.written, self.has_effects = [], False
        if work.watched and await self._has_watched_changed(buffer):
            return WatchedKeyChanged()
        txn = RedisTransaction(buffer, work.database, work.protocol, may_block=work.may_block)
        replies = []
        try:
            for call in work.calls:
                replies.append(await call.run(txn))
                if self._loop.time() > until_s:
                    raise TooSlowToShare
        except CommandBlocked as blocked:
            buffer.roll_back(savepoint)
            return blocked.with_traceback(None)
        self.written = buffer.written_since(savepoint)
        self.has_effects = buffer.savepoint() != savepoint
        return JobReplies(replies, txn.database)

    async def _has_watched_changed(self, buffer: TransactionBuffer) -> bool:
        await buffer.fetch(self.work.watched)
        return any(
            key in buffer.writes or revision != buffer.revision(key)
            for key, revision in self.work.watched.items()
        )
