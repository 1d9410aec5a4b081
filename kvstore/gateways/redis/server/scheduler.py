"""Schedules the jobs (batches of Redis commands) of one user, so that they do not conflict.

A job begins at once unless a running transaction uses one of its keys. All jobs that wait for
the same key then run together in the next transaction, so many commands on a busy key need only
one commit. Jobs that arrive while that transaction is reading its keys can still join it.

Sharing never changes a job's result or its deadline. A job fails only for its own conflicts, and
runs again alone after a failure that another job may have caused.

Transactions can still conflict with those of other Redis gateways. The gateway that loses such
a conflict retries at once. The one that wins pauses before its next transaction on those keys,
so that the gateways take turns.
"""

import asyncio
import random
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final

from kvstore import (
    AsyncSnapshot,
    ClusterReplaced,
    DiskFull,
    KVStoreError,
    SnapshotExpired,
    TransactionConflict,
    Unavailable,
)
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.buffer import TransactionBuffer
from kvstore.gateways.redis.core.reads import LONG_TIMEOUT_S, key_changed_error
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.core.transaction import CommandBlocked, RedisTransaction
from kvstore.gateways.redis.server.attempt import Attempt, JobBatch, KeysInUse
from kvstore.gateways.redis.server.blocking import RETRY_S, BlockedCommand, BlockedCommands
from kvstore.gateways.redis.server.failures import (
    is_outcome_unknown,
    is_unreachable,
    passes_by_itself,
)
from kvstore.gateways.redis.server.job import (
    CommandJob,
    JobReplies,
    JobRequest,
    JobResult,
    TooSlowToShare,
)
from kvstore.gateways.redis.server.job_window import JobWindow
from kvstore.gateways.redis.server.statistics import GatewayStatistics
from kvstore.gateways.redis.tree.ahead import PagesAhead
from kvstore.gateways.redis.tree.errors import BudgetExceeded, StalePage

_ORDERED_AFTER_ATTEMPTS: Final = 3
"""After this many attempts, partitions prepare in order, so one competing transaction wins."""
_SEPARATE_AFTER_CONFLICTS: Final = 2
"""After this many conflicts, a pipeline is split, and a job stops holding up other keys."""
_TIMEOUT_FACTOR_AFTER_SHARING: Final = 1.5
"""The timeout factor of a job that may have lost its time to another job."""
_CONTENDED_S: Final = 0.25
"""For this long after a conflict on a key, the winner pauses to give other gateways a turn."""
_PAUSE_S_MAX: Final = 0.05
_OVERLOAD_TIMEOUT_S: Final = 20.0
_SNAPSHOTS_MAX: Final = 8
"""Half of the snapshots that a user may have open."""


class JobScheduler:
    """Runs one user's commands in transactions, and retries them after conflicts.

    Jobs (the commands of one connection) that use the same keys share a transaction or take turns.
    A job that has not begun its last attempt within about one timeout fails, so that the jobs of
    clients that have left do not pile up. A connection whose client still waits submits its job
    again. Only a commit in doubt goes on for as long as any of its clients waits.
    """

    def __init__(self, store: UserStore, timeout_s: float, statistics: GatewayStatistics) -> None:
        self.waiters = BlockedCommands(store.client, self._wake)
        self.window = JobWindow(
            self.submit, timeout_s, lambda: gateway_hooks.is_overloaded(store.client)
        )
        self._loop = asyncio.get_running_loop()
        self._store = store
        self._timeout_s = timeout_s
        self._statistics = statistics
        self._busy_keys: set[bytes] = set()
        """The keys of running transactions."""
        self._waiting: list[CommandJob] = []
        self._reserved_keys: set[bytes] = set()
        """The keys of waiting jobs. Later jobs may not take them."""
        self._expiry_timer: asyncio.TimerHandle | None = None
        self._wake_jobs: dict[bytes, CommandJob] = {}
        """For each key, the last job that was submitted to serve its blocked commands."""
        self._keys_to_wake: set[bytes] = set()
        """The keys for which such a job has failed, and a timer will submit another."""
        self._contended_until_s: dict[bytes, float] = {}
        """Keys with recent conflicts, in the order of their last conflict."""
        self._snapshots = 0
        self._tasks: set[asyncio.Task[None]] = set()

    def is_busy(self, key: bytes) -> bool:
        """Returns whether a running transaction uses the stored `key`, or a job waits for it."""
        return key in self._busy_keys or key in self._reserved_keys

    def submit(self, work: JobRequest) -> asyncio.Future[JobResult]:
        """Schedules the commands in `work` to run in a transaction, and returns their future
        result.
        """
        job = CommandJob(work, self._store, self._loop)
        self._admit([job])
        return job.result

    async def block_unread(self, work: JobRequest) -> BlockedCommand | None:
        """Lets a blocking command whose keys could not be read wait as if they were empty.

        Returns None if the command cannot wait, such as an XREAD that must first resolve `$`.
        """
        waiter = await self._new_waiter(work)
        if waiter is not None:
            waiter.may_have_elements = True
            self.waiters.add(waiter)
            for key in waiter.keys:
                self._wake(key)
        return waiter

    async def _new_waiter(self, work: JobRequest) -> BlockedCommand | None:
        """Returns how a command would block on empty keys, if it would. Reads nothing."""
        (call,) = work.calls
        if call.command.name == "XREAD" and b"$" in call.arguments:
            return None
        buffer = TransactionBuffer(self._store, 0.0)
        buffer.begin_trial(0)
        txn = RedisTransaction(buffer, work.database, work.protocol, may_block=True)
        txn.must_block = True
        try:
            await call.run(txn)
        except CommandBlocked as blocked:
            return BlockedCommand(CommandJob(work, self._store, self._loop), blocked, {})
        return None

    async def aclose(self) -> None:
        """Drops the waiting jobs, and cancels the running transactions and the watches."""
        self.window.close()
        await self.waiters.aclose()
        self._waiting.clear()
        if self._expiry_timer is not None:
            self._expiry_timer.cancel()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # --- the queue

    def _wake(self, key: bytes) -> asyncio.Future[JobResult] | None:
        """Schedules a job that serves the commands blocked on `key`, and returns its future."""
        if not self.waiters.has(key) and key not in self._busy_keys:  # a running job may block
            return None
        job = self._wake_jobs.get(key)
        if job is None or job.attempts:
            job = self._wake_jobs[key] = self._new_wake_job(key)
            self._admit([job])
        return job.result

    def _new_wake_job(self, key: bytes) -> CommandJob:
        job = CommandJob(JobRequest([], 0, 2), self._store, self._loop)
        job.woken_key, job.keys, job.reads = key, {key}, [key]
        return job

    def _admit(self, jobs: list[CommandJob]) -> None:
        """Starts the `jobs` whose keys no running transaction uses. The others wait, in order.

        Jobs that have keys in common are grouped into one transaction.
        """
        batches: list[JobBatch] = []
        batch_of: dict[bytes, JobBatch] = {}
        for job in jobs:
            if job.result.cancelled():
                self._finish(job, JobReplies([], 0))
                continue
            if not job.keys.isdisjoint(self._busy_keys) or not job.keys.isdisjoint(
                self._reserved_keys
            ):
                self._defer(job)
                continue
            if job.woken_key is not None and not (
                self.waiters.has(job.woken_key) or job.woken_key in batch_of
            ):
                self._finish(job, JobReplies([], 0))
                continue
            related = {batch_of[key] for key in job.keys if key in batch_of} if batch_of else set()
            if not related:
                batches.append(JobBatch(job, self._busy_keys))
                batch = batches[-1]
            elif (batch := related.pop()).can_add(job) and not related:
                batch.add(job)
            else:
                self._defer(job)
                continue
            batch_of.update(dict.fromkeys(job.keys, batch))
        self._busy_keys.update(batch_of)
        for batch in batches:
            self._start(self._run(batch))

    def _start(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _defer(self, job: CommandJob) -> None:
        self._waiting.append(job)
        self._reserved_keys |= job.keys
        if self._expiry_timer is None:
            self._expiry_timer = self._loop.call_later(self._timeout_s / 8, self._expire_waiting)

    def _take_waiting(self) -> list[CommandJob]:
        jobs, self._waiting, self._reserved_keys = self._waiting, [], set()
        return jobs

    def _expire_waiting(self) -> None:
        self._expiry_timer = None
        self._admit(self._fail_overdue(self._take_waiting()))

    def _fail_overdue(self, jobs: list[CommandJob]) -> list[CommandJob]:
        """Fails the `jobs` that have no time for another attempt, and returns the others."""
        others = []
        for job in jobs:
            if self._has_time(job):
                others.append(job)
            else:
                problem = "earlier commands on the same keys did not end in time"
                self._finish(job, _timeout_error(job, f"{problem}; nothing was applied"))
        return others

    def _has_time(self, job: CommandJob) -> bool:
        timeout_s = max(self._job_timeout_s(), LONG_TIMEOUT_S if job.is_large else 0.0)
        return self._loop.time() < job.submitted_s + job.timeout_factor * timeout_s

    def _job_timeout_s(self) -> float:
        """Returns the time for a job. In an overload, a job that has begun gets longer, because its
        failure would waste its work, and would make the worker of a job queue exit."""
        if gateway_hooks.is_overloaded(self._store.client):
            return max(self._timeout_s, _OVERLOAD_TIMEOUT_S)
        return self._timeout_s

    def _add_latecomers(self, batch: JobBatch) -> None:
        """Adds waiting jobs to the running transaction `batch`, if it already has all their keys.

        A job is not added if it would overtake an earlier job on one of its keys.
        """
        for job in self._take_waiting():
            if (
                job.keys <= batch.keys
                and job.keys.isdisjoint(self._reserved_keys)
                and batch.can_add(job)
                and not job.result.cancelled()
            ):
                batch.add(job)
            else:
                self._defer(job)

    def _finish(self, job: CommandJob, result: JobResult) -> None:
        if not job.result.done():
            job.result.set_result(result)
        if job.ahead.has_pages:
            self._start(job.ahead.release())
        if (key := job.woken_key) is not None:
            if self._wake_jobs.get(key) is job:
                del self._wake_jobs[key]
            if isinstance(result, Exception) and key not in self._keys_to_wake:
                self._keys_to_wake.add(key)
                self._loop.call_later(RETRY_S, self._wake_again, key)

    def _wake_again(self, key: bytes) -> None:
        self._keys_to_wake.remove(key)
        self._wake(key)

    # --- attempts

    async def _run(self, batch: JobBatch) -> None:
        """Makes one attempt at `batch`, delivers its results, and starts the jobs that are to be
        retried or that waited for its keys.
        """
        self._statistics.transactions += 1
        began_s = self._loop.time()
        snapshot = await self._take_snapshot(batch) if batch.jobs[0].needs_snapshot else None
        attempt = Attempt(batch, self._new_buffer(batch, snapshot), self.waiters)
        problem = await self._try(attempt, is_snapshot=snapshot is not None)
        if snapshot is not None:
            self._snapshots -= 1
            self._start(snapshot.__aexit__())
        pause_factor = 0.0
        """How long to leave the keys to other gateways, in multiples of this attempt's time."""
        if problem is None:
            to_retry = self._after_commit(attempt)
            if self._contended_until_s and self._is_contended(attempt):
                pause_factor = 1 + random.random()
        else:
            to_retry = self._after_problem(attempt, problem)
            if isinstance(problem, TransactionConflict):
                pause_factor = random.random() / 4
        if pause_factor:
            await asyncio.sleep(min(pause_factor * (self._loop.time() - began_s), _PAUSE_S_MAX))
        self._busy_keys -= batch.keys
        if to_retry or not batch.keys.isdisjoint(self._reserved_keys):
            self._admit(self._fail_overdue(_in_retry_order(to_retry, self._take_waiting())))

    async def _take_snapshot(self, batch: JobBatch) -> AsyncSnapshot[bytes] | None:
        """Returns a snapshot, or None if the cluster gives none quickly."""
        if self._snapshots >= _SNAPSHOTS_MAX:
            return None
        self._snapshots += 1
        with suppress(KVStoreError):
            return await self._store.client.snapshot(timeout_s=self._timeout_s / 2).__aenter__()
        self._snapshots -= 1
        for job in batch.jobs:
            job.may_use_snapshot = False
        return None

    def _new_buffer(
        self, batch: JobBatch, snapshot: AsyncSnapshot[bytes] | None
    ) -> TransactionBuffer:
        jobs = batch.jobs
        buffer = TransactionBuffer(
            self._store,
            self._job_timeout_s(),
            snapshot=snapshot,
            may_predict=not batch.is_read_only and all(job.may_predict for job in jobs),
            ahead=jobs[0].ahead,
        )
        buffer.reads.is_large = jobs[0].is_large
        return buffer

    async def _try(self, attempt: Attempt, *, is_snapshot: bool) -> Exception | None:
        """Runs and commits `attempt`. Returns the error if it fails."""
        failure = await _error_of(self._prefetch(attempt, is_snapshot=is_snapshot))
        if failure is None:
            failure = await _error_of(attempt.run_jobs(self._timeout_s / 4))
        if is_snapshot and attempt.buffer.has_effects:
            return KeysInUse()  # the jobs run again, on current values
        if is_snapshot and isinstance(failure, SnapshotExpired | Unavailable):
            return TransactionConflict(f"the snapshot was lost: {failure}")
        if failure is not None:
            return await _classify_failure(failure, attempt.buffer)
        attempts = max(job.attempts for job in attempt.batch.jobs)
        failure = await _error_of(attempt.commit(in_order=attempts > _ORDERED_AFTER_ATTEMPTS))
        if failure is None or is_outcome_unknown(failure):
            return failure
        if attempt.buffer.reads.has_predictions:  # a wrong one may have caused even a refusal
            return await _classify_failure(failure, attempt.buffer)
        return failure

    async def _prefetch(self, attempt: Attempt, *, is_snapshot: bool) -> None:
        """Reads the declared keys, and lets the jobs join that arrive meanwhile."""
        batch, buffer = attempt.batch, attempt.buffer
        if self._store.doubts.by_partition and any(job.uses_all_keys for job in batch.jobs):
            await self._store.doubts.settle(None)
        if is_snapshot:
            await buffer.fetch(batch.reads)
        elif len(batch.reads) == 1 and batch.is_read_only:
            # This takes one round trip and conflicts with no writer. Nothing confirms the read
            # afterwards, so it may be too old for a job that arrives meanwhile.
            await buffer.reads.fetch_linearizable(*batch.reads)
        else:
            joinable_until_s = self._loop.time() + self._timeout_s / 4
            watched = [key for job in batch.jobs for key in job.work.watched]
            await buffer.fetch(batch.reads, unpredicted=watched)
            if self._loop.time() < joinable_until_s and not batch.keys.isdisjoint(
                self._reserved_keys
            ):
                self._add_latecomers(batch)
                await buffer.fetch(batch.reads)

    # --- outcomes

    def _after_commit(self, attempt: Attempt) -> list[CommandJob]:
        """Delivers the results, and returns jobs for the blocked commands that are left over."""
        for job, result in zip(attempt.batch.jobs, attempt.results, strict=True):
            self._finish(job, result)
        attempt.settle_committed()
        return [self._new_wake_job(key) for key in dict.fromkeys(attempt.unserved_keys)]

    def _after_problem(self, attempt: Attempt, problem: Exception) -> list[CommandJob]:
        """Handles `problem`, which has ended `attempt`, and returns the jobs to retry."""
        jobs, reads = attempt.batch.jobs, attempt.buffer.reads
        attempt.settle_failed(problem if is_outcome_unknown(problem) else None)
        for job in jobs:
            job.declare_touched(reads.used)
        if reads.is_large and not attempt.batch.is_shared:
            jobs[0].is_large = jobs[0].runs_alone = True
        if isinstance(problem, KeysInUse):
            return jobs
        if isinstance(problem, TransactionConflict):
            return self._after_conflict(attempt, problem)
        if isinstance(problem, Unavailable) or is_outcome_unknown(problem):
            # A read finds that a partition is down. A commit would lock its other keys meanwhile.
            self._store.recent.clear()
        if is_outcome_unknown(problem):
            return self._after_unknown_outcome(jobs, problem)
        if len(jobs) > 1:
            return self._separate(attempt.batch, problem)
        return self._after_lone_failure(attempt, jobs[0], problem)

    def _after_conflict(self, attempt: Attempt, conflict: TransactionConflict) -> list[CommandJob]:
        """Returns the jobs that have time for another attempt, and fails the others."""
        self._statistics.conflicts += 1
        batch, key, to_retry = attempt.batch, conflict.key, []
        is_named = key is not None and any(key in job.keys for job in batch.jobs)
        for job in batch.jobs:
            job.may_predict = False
            if is_named and key not in job.keys:
                job.timeout_factor = _TIMEOUT_FACTOR_AFTER_SHARING
            elif not attempt.buffer.reads.has_predictions:
                job.conflicts += 1
            is_stuck = job.conflicts >= _SEPARATE_AFTER_CONFLICTS
            if is_stuck and key in job.keys:
                job.conflict_key = key
            if self._has_time(job) and not (is_stuck and job.work.is_pipeline):
                to_retry.append(job)
            elif job.work.is_pipeline:  # its halves run again
                self._finish(job, conflict)
            else:
                problem = f"{job.attempts} attempts conflicted with other clients: {conflict}"
                self._finish(job, _timeout_error(job, problem))
        self._forget_old_conflicts()
        for each in batch.keys if key is None else [key]:
            self._contended_until_s.pop(each, None)
            self._contended_until_s[each] = self._loop.time() + _CONTENDED_S
        return to_retry

    def _after_unknown_outcome(
        self, jobs: list[CommandJob], problem: Exception
    ) -> list[CommandJob]:
        """Fails the `jobs` that may have written, and returns the others."""
        # The commit may have taken these pages and ids, so no other attempt may use them.
        self._start(jobs[0].ahead.release())
        jobs[0].ahead = PagesAhead(self._store.client)
        for job in jobs:
            if job.has_effects:
                self._finish(job, problem)
        return [job for job in jobs if not job.has_effects]

    def _separate(self, batch: JobBatch, problem: Exception) -> list[CommandJob]:
        """Returns the jobs to retry alone, after a `problem` that one of them may have caused."""
        to_retry = []
        for job in batch.jobs:
            if is_unreachable(problem) and job.keys >= batch.keys:
                self._finish(job, problem)
            else:
                job.runs_alone, job.timeout_factor = True, _TIMEOUT_FACTOR_AFTER_SHARING
                to_retry.append(job)
        if isinstance(problem, Unavailable):  # a job with fewer keys may need no absent leader
            to_retry.sort(key=lambda job: len(job.keys))
        return to_retry

    def _after_lone_failure(
        self, attempt: Attempt, job: CommandJob, problem: Exception
    ) -> list[CommandJob]:
        """Fails `job`, unless a blocked command that it has served may have caused `problem`."""
        key = job.woken_key
        waiters_max = 0 if key is None else 1
        if len(attempt.served) > waiters_max:
            job.waiters_max, job.runs_alone = waiters_max, True
            job.timeout_factor = _TIMEOUT_FACTOR_AFTER_SHARING
            return [job]
        if attempt.buffer.turns and job.takes_turns and isinstance(problem, DiskFull):
            job.takes_turns, job.runs_alone = False, True  # the key of the turn needs space
            return [job]
        if key is not None and isinstance(problem, Unavailable):
            try:
                gateway_hooks.require_own_cluster(self._store.client)
            except ClusterReplaced as replaced:
                problem = replaced
        if key is not None and not passes_by_itself(problem):
            for waiter in list(attempt.served) or self.waiters.of(key):
                waiter.end(problem)
        self._finish(job, problem)
        return []

    def _is_contended(self, attempt: Attempt) -> bool:
        self._forget_old_conflicts()
        return any(key in self._contended_until_s for key in attempt.buffer.writes)

    def _forget_old_conflicts(self) -> None:
        now_s, until_s = self._loop.time(), self._contended_until_s
        while until_s and until_s[oldest := next(iter(until_s))] <= now_s:
            del until_s[oldest]


def _timeout_error(job: CommandJob, problem: str) -> KVStoreError:
    """Returns the error for a job that has no time for another attempt.

    A single conflict is not to blame: an attempt that has waited through an outage often meets one.
    """
    is_contended = job.conflicts >= _SEPARATE_AFTER_CONFLICTS
    return TransactionConflict(problem) if is_contended else Unavailable(problem)


def _in_retry_order(to_retry: list[CommandJob], waiting: list[CommandJob]) -> list[CommandJob]:
    """Returns all jobs. If one keeps conflicting on a key, the jobs without that key go first."""
    jobs = to_retry + waiting
    if contended := {job.conflict_key for job in to_retry} - {None}:
        jobs.sort(key=lambda job: not contended.isdisjoint(job.keys))
    return jobs


async def _error_of(work: Coroutine[Any, Any, None]) -> Exception | None:
    """Awaits `work`, and returns its error, if any.

    A caller that caught the error itself and kept it would be in the error's traceback. That
    reference cycle would keep the values of a failed attempt in memory.
    """
    try:
        await work
    except Exception as problem:
        return problem
    return None


async def _classify_failure(problem: Exception, buffer: TransactionBuffer) -> Exception:
    """Returns the error for an attempt that has failed with `problem`, and applied nothing.

    That is TransactionConflict if inconsistent reads may have caused the problem. If the reads
    cannot be checked, `problem` proves nothing, and the error of that check is returned.
    """
    if is_outcome_unknown(problem):  # from a write outside the transaction, such as saving a cursor
        return Unavailable(f"the command was interrupted: {problem}")
    if isinstance(problem, Unavailable | TooSlowToShare | KeysInUse):
        return problem
    if isinstance(problem, BudgetExceeded) and not buffer.reads.has_predictions:
        return problem  # a command this large would meet a change in every attempt
    try:
        key = await buffer.reads.find_changed_key()
    except KVStoreError as failure:
        return problem if isinstance(problem, TransactionConflict) else failure
    if key is None and isinstance(problem, StalePage) and buffer.reads.has_predictions:
        # A predicted root has no revision, so it may have changed and changed back.
        return TransactionConflict("a collection has changed since it was read")
    return problem if key is None else key_changed_error(key)
