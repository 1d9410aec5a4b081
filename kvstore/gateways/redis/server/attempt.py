"""One attempt to run a batch of jobs in a transaction.

Sharing a transaction must never change a command's result or its order. So the jobs run one after
the other, and the blocked commands that a job wakes run right after it, as in Redis.
"""

import asyncio
from collections.abc import Iterable
from operator import attrgetter
from typing import Final

from kvstore import Unavailable
from kvstore.gateways.redis.core.buffer import Savepoint, TransactionBuffer
from kvstore.gateways.redis.core.command import CommandCall, CommandFlag
from kvstore.gateways.redis.core.replies import NULL_ARRAY, LimitExceeded, Reply, check_reply_size
from kvstore.gateways.redis.core.transaction import CommandBlocked, RedisTransaction
from kvstore.gateways.redis.server.blocking import BlockedCommand, BlockedCommands, JobBlocked
from kvstore.gateways.redis.server.job import (
    SEEN_TO_CHANGE,
    CommandJob,
    JobReplies,
    JobResult,
    TooSlowToShare,
    WatchedKeyChanged,
)
from kvstore.gateways.redis.server.limits import SHARED_BYTES_MAX, SHARED_CALLS_MAX

_ARRIVAL: Final = attrgetter("work.arrival")


class KeysInUse(Exception):
    """An attempt needs undeclared keys that another transaction of this gateway is using."""


class JobBatch:
    """The jobs that share one transaction, and the keys that they use."""

    def __init__(self, first: CommandJob, busy_keys: set[bytes]) -> None:
        """`busy_keys` are the keys of all running batches."""
        self._busy_keys = busy_keys
        self.jobs: list[CommandJob] = []
        self.keys: set[bytes] = set()
        self.reads: dict[bytes, None] = {}
        self._calls = 0
        self._size = 0
        self.add(first)

    @property
    def is_shared(self) -> bool:
        """Whether the batch has commands whose client has not asked for one transaction."""
        return len(self.jobs) > 1 or self.jobs[0].work.is_pipeline

    @property
    def is_read_only(self) -> bool:
        """Whether all commands are declared to only read."""
        return all(job.is_read_only for job in self.jobs)

    def can_add(self, job: CommandJob) -> bool:
        """Returns whether `job` may join the batch."""
        return (
            job.can_share_with(self.jobs[0])
            and self._calls + len(job.work.calls) <= SHARED_CALLS_MAX
            and self._size + job.size <= SHARED_BYTES_MAX
        )

    def add(self, job: CommandJob) -> None:
        """Adds `job`, which runs after the others."""
        job.attempts += 1
        job.touched, job.has_effects = {}, False
        self.jobs.append(job)
        self.keys |= job.keys
        self.reads.update(dict.fromkeys(job.reads))
        self._calls += len(job.work.calls)
        self._size += job.size

    def claim(self, keys: Iterable[bytes]) -> None:
        """Adds undeclared `keys` to the running batch. Raises KeysInUse if another has one."""
        missing = [key for key in keys if key not in self.keys]
        if not self._busy_keys.isdisjoint(missing):
            raise KeysInUse
        self.keys.update(missing)
        self._busy_keys.update(missing)


class Attempt:
    """Runs the jobs of a batch in a buffer, commits, and then settles the blocked commands."""

    def __init__(self, batch: JobBatch, buffer: TransactionBuffer, waiters: BlockedCommands):
        self.batch = batch
        self.buffer = buffer
        self._waiters = waiters
        self.results: list[JobResult] = []
        self._new_waiters: dict[BlockedCommand, CommandJob] = {}
        """The commands that have blocked in this attempt, with their jobs."""
        self._pipelines_until_s = 0.0
        self._tried: list[BlockedCommand] = []
        self.served: dict[BlockedCommand, JobReplies | None] = {}
        """The blocked commands that have a reply if the attempt commits, or that are running."""
        self._popped: set[BlockedCommand] = set()
        """The served commands that have written."""
        self.unserved_keys: list[bytes] = []
        """The keys with blocked commands that a job was not allowed to serve."""

    async def run_jobs(self, shared_s: float) -> None:
        """Runs the jobs without committing.

        Raises TooSlowToShare if the batch is shared, and becomes large or takes over `shared_s`.
        Before that, a pipeline stops early, and has fewer replies than commands.
        """
        if not self.batch.is_shared:
            await self._run_job(self.batch.jobs[0])
            return
        self.buffer.is_shared = True
        self._pipelines_until_s = asyncio.get_running_loop().time() + shared_s / 2
        timeout = asyncio.timeout(shared_s)
        try:
            async with timeout:
                for job in self.batch.jobs:
                    await self._run_job(job)
        except TimeoutError:
            if not timeout.expired():
                raise
        if timeout.expired():
            raise TooSlowToShare

    async def commit(self, *, in_order: bool) -> None:
        """Commits the writes, or else confirms the reads. Raises TransactionConflict."""
        if (doubts := self.buffer.store.doubts).by_partition:  # the reads are checked afterwards
            await doubts.settle(self.buffer.keys())
        if self.buffer.has_effects:
            for job in self.batch.jobs:
                self.batch.claim(job.touched)
        elif not self.served and all(
            job.woken_key is not None or isinstance(result, JobBlocked)
            for job, result in zip(self.batch.jobs, self.results, strict=True)
        ):
            # No reply depends on these reads. A command stays blocked until one key changes.
            await self.buffer.reads.confirm(is_atomic=False, in_order=in_order)
            return
        if not any(job.takes_turns for job in self.batch.jobs):
            self.buffer.turns.clear()
        await self.buffer.commit(in_order=in_order, waits_in_doubt=self._is_outcome_awaited)
        self.buffer.store.count_lookups(self.buffer.hits, self.buffer.misses)

    def _is_outcome_awaited(self) -> bool:
        """Returns whether any client still waits for the overdue commit."""
        requests = [job.work for job in self.batch.jobs] + [each.work for each in self.served]
        return any(each.is_awaited() for each in requests)

    def settle_committed(self) -> None:
        """Replies to the commands that were served, and queues those that have blocked."""
        self._waiters.note_commit(self.buffer.writes)
        self.buffer.store.note_writes(self.buffer.writes)
        for job, result in zip(self.batch.jobs, self.results, strict=True):
            if job.work.watching:
                self._note_created(job.work.watching, job.touched)
            if isinstance(result, JobBlocked) and not (
                result.waiter in self.served or job.result.cancelled()
            ):
                self._waiters.add(result.waiter)
        for waiter, replies in self.served.items():
            if waiter.work.watching:
                self._note_created(waiter.work.watching, waiter.all_keys)
            waiter.settle(replies)

    def _note_created(self, watched: dict[bytes, int], keys: Iterable[bytes]) -> None:
        """Marks the `keys` that were absent at WATCH, and that the attempt has found or written.

        An absent key has no revision, so EXEC would miss the change if the key were deleted again.
        """
        reads, writes = self.buffer.reads, self.buffer.writes
        for key in keys:
            is_found = key in reads.used and reads.values[key] is not None
            if watched.get(key) == 0 and (is_found or key in writes):
                watched[key] = SEEN_TO_CHANGE

    def settle_failed(self, unknown_outcome: Exception | None) -> None:
        """Lets the blocked commands wait again, except those that may have popped an element."""
        for waiter in self._tried:
            waiter.seen.clear()
        for waiter in self.served:
            waiter.settle(unknown_outcome if waiter in self._popped else None)

    async def _run_job(self, job: CommandJob) -> None:
        buffer = self.buffer
        buffer.begin_job(job.touched)
        buffer.tracked = job.work.tracked
        if job.woken_key is not None:
            await self._serve(job, [job.woken_key])
        elif self._waiters and not job.is_read_only and not job.needs_snapshot:
            # Another gateway may have written them, although no watch has reported that yet.
            await self._serve(job, sorted(job.keys), job.work.arrival)
        savepoint = buffer.savepoint()
        try:
            self.results.append(await self._run_commands(job, savepoint))
        finally:
            job.has_effects = buffer.savepoint() != savepoint
            if job.has_effects:
                job.may_use_snapshot = False
        for key, _message in buffer.messages[savepoint[1] :]:
            job.touched[key] = None

    async def _run_commands(self, job: CommandJob, savepoint: Savepoint) -> JobResult:
        work, buffer = job.work, self.buffer
        if work.is_abandoned():
            if job.is_blocking:
                return JobReplies([NULL_ARRAY], work.database)
            return Unavailable("the client left while the command was waiting")
        if work.watched and await self._has_watched_changed(job):
            return WatchedKeyChanged()
        txn = RedisTransaction(buffer, work.database, work.protocol, may_block=work.may_block)
        txn.is_awaited = work.is_awaited
        if work.stream_ends:
            txn.stream_ends = dict(work.stream_ends)
        try:
            replies = await self._run_calls(job, txn, savepoint)
            if work.is_multi and buffer.savepoint() != savepoint:
                check_reply_size(replies, work.protocol)
        except CommandBlocked as blocked:
            buffer.roll_back(savepoint)
            waiter = BlockedCommand(job, blocked, txn.stream_ends)
            self._new_waiters[waiter] = job
            return JobBlocked(waiter)
        except LimitExceeded as refusal:
            if work.is_pipeline:  # it may have served blocked commands, so the attempt must end
                raise
            buffer.roll_back(savepoint)
            return refusal.with_traceback(None)  # which would form a cycle with the job
        if (self._waiters or self._new_waiters) and not work.is_pipeline:
            await self._serve(job, buffer.written_since(savepoint))
            await self._end_command(savepoint)
        is_xread = work.may_block and work.calls[0].command.name == "XREAD"
        return JobReplies(replies, txn.database, txn.stream_ends if is_xread else {})

    async def _run_calls(
        self, job: CommandJob, txn: RedisTransaction, savepoint: Savepoint
    ) -> list[Reply]:
        work, buffer = job.work, self.buffer
        replies: list[Reply] = []
        for call in work.calls:
            await txn.begin_command(defers_save=self._may_defer_save(job, call))
            before = buffer.savepoint() if work.is_pipeline else savepoint
            reply = await call.run(txn)
            if work.is_multi and isinstance(reply, LimitExceeded):
                raise reply
            replies.append(reply)
            if work.is_pipeline and not txn.defers_saves and (self._waiters or self._new_waiters):
                await self._serve(job, buffer.written_since(before))
            await self._end_command(savepoint)
            if work.is_pipeline and asyncio.get_running_loop().time() > self._pipelines_until_s:
                break
        if txn.unsaved:
            await txn.save_deferred()
            await self._end_command(savepoint)
        return replies

    def _may_defer_save(self, job: CommandJob, call: CommandCall) -> bool:
        """Returns whether `call` may leave its collection open for the job's next commands."""
        work = job.work
        if len(work.calls) == 1 or CommandFlag.KEEPS_OPEN not in call.command.flags:
            return False
        return work.is_multi or not self._has_waiters(
            self.buffer.store.layout.key(work.database, call.arguments[0])
        )

    async def _end_command(self, savepoint: Savepoint) -> None:
        await self.buffer.end_command(savepoint)
        if self.buffer.reads.is_large and self.batch.is_shared:
            raise TooSlowToShare

    async def _has_watched_changed(self, job: CommandJob) -> bool:
        buffer = self.buffer
        await buffer.reads.fetch_records(job.work.watched)
        for key, revision in job.work.watched.items():
            record = await buffer.reads.record(key)
            job.touched[key] = None
            if key in buffer.writes or revision != (0 if record is None else record.mod_revision):
                return True
        return job.work.absent_keys is not None and await job.work.absent_keys.have_existed()

    async def _serve(self, job: CommandJob, keys: Iterable[bytes], before: int = 0) -> None:
        """Serves the blocked commands of `keys`, and then those of the keys that they write.

        With `before`, serves only those that arrived earlier. The order of arrival can differ from
        the order in which commands have blocked, because attempts fail in any order in an outage.
        """
        ready = {key: None for key in keys if self._has_waiters(key)}
        while ready:
            key = next(iter(ready))
            del ready[key]
            value = await self.buffer.read(key)
            new_waiters = [each for each in self._new_waiters if key in each.keys]
            unmet: set[tuple[bytes, ...]] = set()
            for waiter in sorted(self._waiters.of(key) + new_waiters, key=_ARRIVAL):
                if 0 < before < waiter.work.arrival:
                    self.unserved_keys.append(key)
                    break
                if (
                    (value is None and not waiter.wakes_on_delete)
                    or waiter.condition in unmet
                    or not waiter.is_waiting
                ):
                    continue
                if key in waiter.seen and waiter.seen[key] == value:
                    unmet.add(waiter.condition)
                    continue
                if len(self.served) >= job.waiters_max:
                    self.unserved_keys.append(key)
                    break
                written = await self._run_waiter(job, waiter, ready)
                waiter.seen[key] = value
                if waiter not in self.served:
                    unmet.add(waiter.condition)
                ready |= {each: None for each in written if each != key and self._has_waiters(each)}
                value = await self.buffer.read(key)

    def _has_waiters(self, key: bytes) -> bool:
        return self._waiters.has(key) or any(key in each.keys for each in self._new_waiters)

    async def _run_waiter(
        self, job: CommandJob, waiter: BlockedCommand, later_keys: dict[bytes, None]
    ) -> list[bytes]:
        """Runs a blocked command again, and returns the keys that it has written."""
        buffer, work = self.buffer, waiter.work
        job.touched.update(waiter.all_keys)
        self.batch.claim(waiter.all_keys)
        waiter.is_being_served = True
        self.served[waiter] = None
        self._tried.append(waiter)
        txn = RedisTransaction(buffer, work.database, work.protocol, may_block=True)
        txn.waited_keys = waiter.keys
        txn.hidden_keys = [key for key in later_keys if key in waiter.keys]
        savepoint, buffer.tracked = buffer.savepoint(), work.tracked
        try:
            reply = await waiter.call.run(txn)
        except CommandBlocked:
            buffer.roll_back(savepoint)
            del self.served[waiter]
            waiter.settle(None)
            return []
        finally:
            buffer.tracked = job.work.tracked
        self.served[waiter] = JobReplies([reply], work.database, txn.stream_ends)
        if buffer.savepoint() != savepoint:
            self._popped.add(waiter)
            if waiter in self._new_waiters:
                self._new_waiters[waiter].has_effects = True
        return buffer.written_since(savepoint)
