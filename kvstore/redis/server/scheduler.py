"""Schedules the jobs (batches of Redis commands) of one user, so that they do not conflict.

A job begins at once unless a running transaction uses one of its keys. All jobs that wait for
the same key then run together in the next transaction, so many commands on a busy key need only
one commit. Jobs that arrive while that transaction is reading its keys can still join it.

Transactions can still conflict with those of other Redis gateways. The gateway that loses such
a conflict retries at once. The one that wins pauses before its next transaction on those keys,
so that the gateways take turns.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from kvstore import KVStoreError, TransactionConflict, Unavailable
from kvstore.redis.core.buffer import TransactionBuffer, key_changed_error
from kvstore.redis.core.store import UserStore
from kvstore.redis.server.failures import is_outcome_unknown
from kvstore.redis.server.job import (
    CommandJob,
    JobRequest,
    JobResult,
    NeedsMoreTime,
    TooSlowToShare,
)
from kvstore.redis.server.limits import LONG_TIMEOUT_S, SHARED_BYTES_MAX, SHARED_CALLS_MAX
from kvstore.redis.server.statistics import GatewayStatistics

_ORDERED_AFTER_ATTEMPTS: Final = 3
"""After this many attempts, partitions prepare in order, so one competing transaction wins."""
_PIPELINE_ATTEMPTS_MAX: Final = 2
_CONTENDED_S: Final = 0.25
"""For this long after a conflict on a key, the winner pauses to give other gateways a turn."""
_PAUSE_S_MAX: Final = 0.05


class _JobBatch:
    """The jobs that share one transaction, and the keys that they use.

    A job is a sequence of commands from one connection.
    """

    def __init__(self, first: CommandJob) -> None:
        self.jobs: list[CommandJob] = []
        self.keys: set[bytes] = set()
        self.reads: set[bytes] = set()
        self.calls = 0
        self.size = 0
        self.add(first)

    def can_add(self, job: CommandJob) -> bool:
        return (
            not (job.runs_alone or self.jobs[0].runs_alone)
            and self.calls + len(job.work.calls) <= SHARED_CALLS_MAX
            and self.size + job.size <= SHARED_BYTES_MAX
        )

    def add(self, job: CommandJob) -> None:
        job.attempts += 1
        self.jobs.append(job)
        self.keys |= job.keys
        self.reads.update(job.reads)
        self.calls += len(job.work.calls)
        self.size += job.size


class JobScheduler:
    """Runs one user's commands in transactions, and retries them after conflicts.

    Jobs (the commands of one connection) that use the same keys share a transaction or take turns.
    """

    def __init__(self, store: UserStore, timeout_s: float, statistics: GatewayStatistics) -> None:
        self.on_written: Callable[[Iterable[bytes]], None] = lambda _keys: None
        """A callback for the stored keys that a commit has put.

        Runs before results are delivered.
        """
        self._loop = asyncio.get_running_loop()
        self._store = store
        self._timeout_s = timeout_s
        self._statistics = statistics
        self._busy_keys: set[bytes] = set()
        """The keys of running transactions."""
        self._waiting: list[CommandJob] = []
        self._reserved_keys: set[bytes] = set()
        """The keys of waiting jobs. Later jobs may not take them."""
        self._contended_until_s: dict[bytes, float] = {}
        """Keys with recent conflicts, in the order of their last conflict."""
        self._tasks: set[asyncio.Task[None]] = set()

    def is_busy(self, key: bytes) -> bool:
        """Returns whether a running transaction uses the stored `key`."""
        return key in self._busy_keys

    def submit(self, work: JobRequest) -> asyncio.Future[JobResult]:
        """Schedules the commands in `work` to run in a transaction, and returns their future
        result.
        """
        job = CommandJob(work, self._store.layout, self._loop)
        self._admit([job])
        return job.result

    async def aclose(self) -> None:
        """Drops the waiting jobs, and cancels the running transactions."""
        self._waiting.clear()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _admit(self, jobs: list[CommandJob]) -> None:
        """Starts the `jobs` whose keys no running transaction uses. The others wait, in order.

        Jobs that have keys in common are grouped into one transaction.
        """
        batches: list[_JobBatch] = []
        batch_of: dict[bytes, _JobBatch] = {}
        for job in jobs:
            if job.result.cancelled():
                continue
            if not job.keys.isdisjoint(self._busy_keys) or not job.keys.isdisjoint(
                self._reserved_keys
            ):
                self._defer(job)
                continue
            related = {batch_of[key] for key in job.keys if key in batch_of}
            if not related:
                batches.append(_JobBatch(job))
                batch = batches[-1]
            elif (batch := related.pop()).can_add(job) and not related:
                batch.add(job)
            else:
                self._defer(job)
                continue
            for key in job.keys:
                batch_of[key] = batch
        self._busy_keys.update(batch_of)
        for batch in batches:
            task = self._loop.create_task(self._run(batch))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def _defer(self, job: CommandJob) -> None:
        self._waiting.append(job)
        self._reserved_keys |= job.keys

    def _add_latecomers(self, batch: _JobBatch) -> None:
        """Adds waiting jobs to the running transaction `batch`, if it already has all their keys.

        A job is not added if it would overtake an earlier job on one of its keys.
        """
        jobs, self._waiting, self._reserved_keys = self._waiting, [], set()
        for job in jobs:
            if (
                job.keys <= batch.keys
                and job.keys.isdisjoint(self._reserved_keys)
                and batch.can_add(job)
                and not job.result.cancelled()
            ):
                batch.add(job)
            else:
                self._defer(job)

    async def _run(self, batch: _JobBatch) -> None:
        """Makes one attempt at `batch`, delivers its results, and starts the jobs that are to be
        retried or that waited for its keys.
        """
        began_s = self._loop.time()
        to_retry: list[CommandJob] = []
        pause_factor = 0.0
        """How long to leave the keys to other gateways, in multiples of this attempt's time."""
        try:
            results = await self._attempt(batch)
        except TransactionConflict as conflict:
            to_retry = self._after_conflict(batch, conflict)
            pause_factor = random.random() / 4
        except NeedsMoreTime:
            to_retry = batch.jobs
            to_retry[0].is_long = to_retry[0].runs_alone = True
        except Exception as problem:
            to_retry = self._after_failure(batch.jobs, problem)
        else:
            for job, result in zip(batch.jobs, results, strict=True):
                _finish(job, result)
            if self._contended_until_s and self._is_contended(batch):
                pause_factor = 1 + random.random()
        if pause_factor:
            await asyncio.sleep(min(pause_factor * (self._loop.time() - began_s), _PAUSE_S_MAX))
        self._busy_keys -= batch.keys
        if to_retry or not batch.keys.isdisjoint(self._reserved_keys):
            jobs, self._waiting, self._reserved_keys = to_retry + self._waiting, [], set()
            self._admit(jobs)

    async def _attempt(self, batch: _JobBatch) -> list[JobResult]:
        """Runs `batch` in one transaction. Raises TransactionConflict if it should run again."""
        self._statistics.transactions += 1
        jobs = batch.jobs
        timeout_s = self._timeout_of(jobs[0])
        deadline_s = self._loop.time() + timeout_s
        # Avoid `async with`, which would always commit on exit. No cleanup is needed, since a
        # transaction holds nothing before its commit.
        kv_txn = await self._store.client.begin(timeout_s=timeout_s).__aenter__()
        buffer = TransactionBuffer(self._store, kv_txn)
        failure = None
        try:
            results = await self._run_commands(buffer, batch)
        except Exception as problem:
            failure = problem  # compiled code must not await in a handler
        if failure is not None:
            raise await _classify_failure(failure, buffer)
        if buffer.is_single_put:
            await buffer.commit_single_put(deadline_s - self._loop.time())
        elif buffer.needs_commit:
            await kv_txn.commit(
                in_order=any(job.attempts > _ORDERED_AFTER_ATTEMPTS for job in jobs)
            )
        self.on_written([key for key, write in buffer.writes.items() if write.value is not None])
        return results

    async def _run_commands(self, buffer: TransactionBuffer, batch: _JobBatch) -> list[JobResult]:
        """Runs the commands of `batch` in `buffer` without committing, and returns their results.

        Raises TooSlowToShare or NeedsMoreTime if the commands took so long that the transaction
        might time out before it commits.
        """
        clock, jobs = self._loop.time, batch.jobs
        if len(batch.reads) == 1 and all(job.is_read_only for job in jobs):
            # This takes one round trip and conflicts with no writer. Nothing confirms the read
            # afterwards, so it may be too old for a job that arrives meanwhile.
            await buffer.fetch_linearizable(*batch.reads)
        else:
            await buffer.fetch(batch.reads)
            if not batch.keys.isdisjoint(self._reserved_keys):
                self._add_latecomers(batch)
                await buffer.fetch(batch.reads)
        until_s = clock() + self._timeout_s / 4
        is_shared = len(jobs) > 1 or jobs[0].work.is_pipeline
        results = [await job.attempt(buffer, until_s if is_shared else math.inf) for job in jobs]
        if buffer.is_single_put:
            return results
        may_be_long = bool(buffer.pages.edits) and not jobs[0].is_long
        if not may_be_long or clock() <= until_s:
            await buffer.flush()
        if may_be_long and clock() > until_s:
            raise TooSlowToShare if is_shared else NeedsMoreTime
        return results

    def _timeout_of(self, job: CommandJob) -> float:
        return max(self._timeout_s, LONG_TIMEOUT_S) if job.is_long else self._timeout_s

    def _after_conflict(self, batch: _JobBatch, conflict: TransactionConflict) -> list[CommandJob]:
        """Returns the jobs that have time for another attempt, and fails the others."""
        self._statistics.conflicts += 1
        now_s = self._loop.time()
        to_retry = []
        for job in batch.jobs:
            should_split = job.work.is_pipeline and job.attempts >= _PIPELINE_ATTEMPTS_MAX
            if now_s - job.submitted_s < self._timeout_of(job) and not should_split:
                job.keys.update(job.written)  # scripts use keys that they have not declared
                to_retry.append(job)
            else:
                problem = f"{job.attempts} attempts conflicted with other clients: {conflict}"
                _finish(job, TransactionConflict(problem))
        self._forget_old_conflicts()
        for key in batch.keys if conflict.key is None else [conflict.key]:
            self._contended_until_s.pop(key, None)
            self._contended_until_s[key] = now_s + _CONTENDED_S
        return to_retry

    def _after_failure(self, jobs: list[CommandJob], problem: Exception) -> list[CommandJob]:
        """Handles `problem`, which ended an attempt to run `jobs`; returns the jobs to retry.

        If there are several jobs and a single one may have caused the problem, each job is
        retried separately. Otherwise all jobs fail.
        """
        if (
            len(jobs) > 1
            and not isinstance(problem, Unavailable)
            and not is_outcome_unknown(problem)
        ):
            for job in jobs:
                job.runs_alone = True
            return jobs
        for job in jobs:
            if is_outcome_unknown(problem) and not job.has_effects:
                _finish(job, Unavailable("the command's reads could not be confirmed in time"))
            else:
                _finish(job, problem)
        return []

    def _is_contended(self, batch: _JobBatch) -> bool:
        self._forget_old_conflicts()
        return any(key in self._contended_until_s for job in batch.jobs for key in job.written)

    def _forget_old_conflicts(self) -> None:
        now_s, until_s = self._loop.time(), self._contended_until_s
        while until_s and until_s[oldest := next(iter(until_s))] <= now_s:
            del until_s[oldest]


async def _classify_failure(problem: Exception, buffer: TransactionBuffer) -> Exception:
    """Returns the error for an attempt that has failed with `problem` before its commit.

    That is TransactionConflict if inconsistent reads may have caused the problem.
    """
    if is_outcome_unknown(problem):  # from a write outside the transaction, such as saving a cursor
        return Unavailable(f"the command was interrupted: {problem}")
    if isinstance(problem, Unavailable | TooSlowToShare | NeedsMoreTime):
        return problem
    key = None
    with suppress(KVStoreError):
        key = await buffer.find_changed_key()
    return problem if key is None else key_changed_error(key)


def _finish(job: CommandJob, result: JobResult) -> None:
    if not job.result.cancelled():
        job.result.set_result(result)
