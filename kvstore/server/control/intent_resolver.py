"""Cleans up after multi-partition transactions, for example when their client has died.

A prepared transaction leaves an *intent*, its locks and pending writes, in a partition. For each
lingering intent, the leader asks the transaction's primary partition for the outcome, and resolves
(applies or discards) the intent accordingly. If the transaction is still undecided after its
timeout, and its client has stopped renewing its lease, the primary is told to abort it. So it is
if the transaction is fenced by a lock that it has lost. The leader of a primary partition deletes a
transaction's status once no partition needs it.

Clients do all this themselves right after a commit, so there is usually nothing to do here.

A node applies one piece of a large transaction at a time, so that other writes run in between.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from kvstore import AsyncClient
from kvstore.client.txn.resolve import abort, txn_statuses_of
from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index, group_of
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.record import version_and_create_revision
from kvstore.codec.routing import partition_for
from kvstore.codec.steps import (
    HOLD_MS_MAX,
    INTENT_MS_MAX,
    Resolve,
    TxnStatus,
    TxnStatusKind,
    encode_abort,
    encode_forget,
    encode_resolve,
)
from kvstore.errors import KVStoreError, Unavailable
from kvstore.server.control.pending_resolves import PendingResolves
from kvstore.server.replica.host import Host
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus
from kvstore.server.storage.state.intents import Intent

ABANDONED_AFTER_MS = 500
"""An intent older than this is assumed to be abandoned by its client."""
_CLEANUP_MS_MAX: Final = 5000
_DELAYS_PER_CLEANUP: Final = 12
"""At a busy node, an intent must also be older than this many of the node's delays. The check still
begins in time to abort an undecided transaction after INTENT_MS_MAX."""
_COMMITS_KEPT: Final = 3
"""A client has this many times ABANDONED_AFTER_MS to delete the status of its commit."""
ABORTS_KEPT_MS = 60_000
"""How long an abort is remembered. A client whose step arrives even later must start over."""
_REQUEST_TIMEOUT_S: Final = 3.0
"""The timeout of requests to other partitions, which may take several round trips between zones."""
_SNAPSHOT_WAIT_S: Final = 1.0
"""How long a snapshot waits for a status, and then for pieces, before it tries again."""
_PIECE_PAUSE_S_MAX: Final = 0.25
_SCAN_TICKS: Final = 4
_TASKS_MAX: Final = 256
_TASKS_PER_PRIMARY_MIN: Final = 16
"""Each primary partition gets this many status checks even beyond _TASKS_MAX, because those of a
partition that is down would take all places."""

APPLYING_PIECES: Final = "a large transaction has committed, and is still being applied"

_CANNOT_RESOLVE: Final = SectionResult(
    SectionStatus.UNAVAILABLE,
    detail="a committed transaction on the key cannot be applied here now",
)


class _Answer:
    """A `ResponseSink` for one request."""

    def __init__(self) -> None:
        self.is_ok: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    def settle(self, slot: int, result: SectionResult) -> None:
        """Records whether the request has succeeded."""
        if not self.is_ok.done():
            self.is_ok.set_result(result.status is SectionStatus.OK)


class IntentResolver:
    """Releases abandoned transaction locks (intents), and deletes unneeded transaction statuses.

    Acts only on the partitions that this node leads.
    """

    def __init__(
        self, host: Host, client: AsyncClient, tick_ms: int, delay_ms: Callable[[], int]
    ) -> None:
        """Creates a resolver for the partitions that `host` leads.

        `client` sends the requests to other partitions, wherever they are led. `delay_ms` returns
        how long calls take because this node is busy (cluster/overload.py).
        """
        self._host = host
        self._client = client
        self._tick_ms = tick_ms
        self._delay_ms = delay_ms
        self._ticks = 0
        self._status_checks: dict[tuple[GroupId, bytes], asyncio.Task[None]] = {}
        """The running status checks, by group and transaction id."""
        self._checks_of: Counter[GroupId] = Counter()
        """The number of running status checks, by primary partition."""
        self._resolves: dict[GroupId, PendingResolves] = {}
        self._forgetting: dict[GroupId, asyncio.Task[None]] = {}
        self._piece_turn = asyncio.Lock()
        """Held while a piece of a large transaction is being applied."""
        self._first_seen_at: dict[GroupId, dict[bytes, int]] = {}
        """The tick at which each stored transaction status was first seen, by group and id."""
        host.parts.intent_reads.check_status = self.start_status_check

    async def close(self) -> None:
        """Cancels all running checks and cleanups of transaction statuses.

        Afterwards, a read that finds a locked key no longer starts a status check.
        """
        self._host.parts.intent_reads.check_status = None
        tasks = [*self._status_checks.values(), *self._forgetting.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def tick(self) -> None:
        """Periodically cleans up after transactions in the partitions that this node leads.

        It looks for locks that seem abandoned, and for old records of transaction outcomes.
        """
        self._ticks += 1
        if self._ticks % _SCAN_TICKS:
            return
        for group, replica in self._host.replicas.items():
            state = replica.state
            if state is None or not replica.is_leader:
                self._first_seen_at.pop(group, None)
                self._resolves.pop(group, None)
                continue
            if len(state.intents) or group in self._resolves:
                self._check_old_intents(replica, state.intents.transactions())
            if len(state.txn_statuses) and group not in self._forgetting:
                self._clean_up_txn_statuses(replica)

    def _check_old_intents(self, replica: Replica, intents: Sequence[Intent]) -> None:
        """Asks for the outcome of each intent that seems abandoned, unless that is known."""
        resolves, clock_ms = self._resolves_of(replica), self._host.clock_ms(replica)
        resolves.keep_only(intents)
        if not intents:
            del self._resolves[replica.group]
        age_ms_min = min(self._abandoned_after_ms, INTENT_MS_MAX)
        for intent in intents:
            is_due = clock_ms - intent.clock_ms >= age_ms_min and not resolves.knows(intent)
            if is_due and (
                len(self._status_checks) < _TASKS_MAX
                or self._checks_of[self._group(intent.step.primary)] < _TASKS_PER_PRIMARY_MIN
            ):
                self.start_status_check(replica, intent)
        self._resolve_abandoned(replica)

    def _resolves_of(self, replica: Replica) -> PendingResolves:
        resolves = self._resolves.get(replica.group)
        if resolves is None or not resolves.is_for(replica):
            resolves = self._resolves[replica.group] = PendingResolves(replica)
        return resolves

    def _resolve_abandoned(self, replica: Replica) -> None:
        """Proposes the resolves that no read waits for, and that their clients have not sent."""
        resolves = self._resolves.get(replica.group)
        if resolves is None or not resolves.is_for(replica) or replica.snapshot_pauses:
            return
        with self._host.guard:
            before_ms = self._host.clock_ms(replica) - self._abandoned_after_ms
            resolves.propose_due(before_ms, partial(self._propose, replica, OperationKind.RESOLVE))

    @property
    def _abandoned_after_ms(self) -> int:
        """How long a live client may need for its next steps, at this node's delay."""
        return max(ABANDONED_AFTER_MS, min(_DELAYS_PER_CLEANUP * self._delay_ms(), _CLEANUP_MS_MAX))

    # Intents, which their primary partitions decide

    def start_status_check(self, replica: Replica, intent: Intent) -> None:
        """Starts asking for the outcome of the transaction that holds the locks in `intent`.

        The transaction's primary partition knows the outcome, which `replica` needs in order to
        release the locks. If a check of this transaction is already running, no new one starts
        now. That check is repeated for any reads that arrived after it began.
        """
        check_key = replica.group, intent.step.id
        if check_key not in self._status_checks:
            task = asyncio.get_running_loop().create_task(self._run_status_checks(replica, intent))
            self._status_checks[check_key] = task
            primary = self._group(intent.step.primary)
            self._checks_of[primary] += 1
            task.add_done_callback(partial(self._on_check_done, primary))

    def _on_check_done(self, primary: GroupId, task: asyncio.Task[None]) -> None:
        self._checks_of[primary] -= 1
        if not task.cancelled() and (problem := task.exception()) is not None:
            self._host.fail(problem)

    async def _run_status_checks(self, replica: Replica, intent: Intent) -> None:
        """Checks the status of the transaction of `intent`, and serves or refuses the reads that
        wait for it. Repeats the check while further reads have arrived meanwhile.

        Enforces invariant T5 of docs/internals/protocols.md.
        """
        intent_reads, check_key = self._host.parts.intent_reads, (replica.group, intent.step.id)
        requests = intent_reads.take_waiting(*check_key)
        while True:
            intent = _first_intent(replica, intent.step.id) or intent
            refusal, done_at = await self._check_and_resolve(
                replica, intent, is_read=bool(requests)
            )
            with self._host.guard:
                if refusal is None:
                    intent_reads.resume(replica, intent, requests, done_at)
                else:
                    for request in requests:
                        request.settle(refusal)
            requests = intent_reads.take_waiting(*check_key)
            if not requests:
                del self._status_checks[check_key]
                return

    async def _check_and_resolve(
        self, replica: Replica, intent: Intent, *, is_read: bool
    ) -> tuple[SectionResult | None, Index]:
        """Looks up the transaction of `intent`, and proposes to resolve the intent if decided.

        An intent is a prepared transaction's lock on its keys. Returns a pair (refusal, index).
        The refusal is None unless reads of the locked keys cannot be served now. The index is
        that of the log entry that resolves the intent. It is 0 if there is a refusal, or if the
        transaction has not committed.

        Unless reads wait (`is_read`), the resolve is left to `_resolve_abandoned`.
        """
        txn_id, primary = intent.step.id, intent.step.primary
        try:
            (txn_status,) = await txn_statuses_of(
                self._client, primary, [txn_id], _REQUEST_TIMEOUT_S
            )
        except KVStoreError as problem:
            detail = (
                f"a transaction holds the key, and its primary partition does not answer: {problem}"
            )
            return SectionResult(SectionStatus.UNAVAILABLE, detail=detail), Index(0)
        if txn_status is None or not txn_status.is_decided:
            txn_status = await self._abort_if_overdue(replica, intent, txn_status)
        if txn_status is None or not txn_status.is_decided:
            return None, Index(0)
        if not is_read and not intent.step.piece:
            self._resolves_of(replica).add(intent, self._resolve_step(replica, intent, txn_status))
            asyncio.get_running_loop().call_soon(self._resolve_abandoned, replica)
            return None, Index(0)
        if txn_status.kind is TxnStatusKind.COMMITTED:
            if intent.step.piece:
                done_at = await self._resolve_pieces(replica, txn_id, txn_status)
            else:
                done_at = self._resolve(replica, intent, txn_status)
            return (None if done_at else _CANNOT_RESOLVE), done_at
        if not replica.snapshot_pauses:  # an expired key vanishes when its intent is discarded
            self._resolve(replica, intent, txn_status)
        return None, Index(0)

    async def _abort_if_overdue(
        self, replica: Replica, intent: Intent, txn_status: TxnStatus | None
    ) -> TxnStatus | None:
        """Aborts the transaction of `intent` if it has held its keys for too long, or has lost the
        lock that fences it. `txn_status` says that it is undecided. Returns the latest status that
        is known."""
        age_ms = self._host.clock_ms(replica) - intent.clock_ms if replica.is_leader else 0
        is_leased = txn_status is not None and txn_status.kind is TxnStatusKind.LEASED
        may_go_on = age_ms < HOLD_MS_MAX and not _has_lost_its_lock(replica, intent)
        if may_go_on and (is_leased or age_ms < intent.step.abort_after_ms):
            return txn_status
        # A renewal may be in the primary's log already, behind entries that commit slowly.
        step = intent.step
        with contextlib.suppress(KVStoreError):  # the waiting reads need only the first status
            return await abort(
                self._client,
                step.primary,
                step.id,
                _REQUEST_TIMEOUT_S,
                unless_leased=may_go_on,
            )
        return txn_status

    async def _resolve_pieces(
        self, replica: Replica, txn_id: bytes, txn_status: TxnStatus
    ) -> Index:
        """Applies the pieces of a committed transaction, one after the other.

        Returns a log index at which none is left, or 0 if this node cannot apply them now.
        """
        is_applied = True
        while is_applied and _first_intent(replica, txn_id) is not None:
            self._host.parts.intent_reads.resume_writes(replica.group)
            async with self._piece_turn:
                is_applied = await self._resolve_first_piece(replica, txn_id, txn_status)
        return replica.core.applied if is_applied else Index(0)

    async def _resolve_first_piece(
        self, replica: Replica, txn_id: bytes, txn_status: TxnStatus
    ) -> bool:
        """Applies the next piece of a committed transaction, if any. Returns False on failure.

        Then pauses for as long as that took: the client and the other nodes apply pieces too, and
        this node follows their partitions.
        """
        if not replica.is_leader or self._host.replicas.get(replica.group) is not replica:
            return False
        piece, began_s = _first_intent(replica, txn_id), self._host.monotonic_s()
        if piece is None:
            return True
        index, answer = self._resolve(replica, piece, txn_status), _Answer()
        if not index:
            return False
        request, ticks = ReadRequest(answer, 0, []), int(_REQUEST_TIMEOUT_S * 1000 / self._tick_ms)
        self._host.parts.cluster_snapshots.await_applied(replica, index, request, ticks)
        if not await answer.is_ok:
            return False
        await asyncio.sleep(min(_PIECE_PAUSE_S_MAX, self._host.monotonic_s() - began_s))
        return True

    async def wait_for_pieces(self, replicas: Sequence[Replica]) -> bool:
        """Waits briefly until `replicas` have applied all large transactions that have committed.

        Returns whether they have. A snapshot needs that, and must not pause writes meanwhile.
        """
        large = [each for each in _transactions_in(replicas) if each[1].step.piece]
        if not large:
            return True
        try:
            committed = await self._find_committed(large, _SNAPSHOT_WAIT_S)
        except Unavailable:
            return False
        checks: list[asyncio.Task[None]] = []
        for replica, intent, _txn_status in committed:
            self.start_status_check(replica, intent)
            checks.append(self._status_checks[replica.group, intent.step.id])
        if checks:
            await asyncio.wait(checks, timeout=_SNAPSHOT_WAIT_S)
        return all(_first_intent(each[0], each[1].step.id) is None for each in committed)

    async def resolve_committed(self, replicas: Sequence[Replica], timeout_s: float) -> list[Index]:
        """Proposes to finish each transaction that is prepared in `replicas` and has committed.

        Each transaction's primary partition is asked for the outcome. Transactions that only
        read in these partitions are finished too, because their locks keep keys from expiring.
        Returns, for each replica, the index of the last entry proposed, or 0 if there was none.
        Raises Unavailable.
        """
        committed = await self._find_committed(_transactions_in(replicas), timeout_s)
        resolved_at = {replica.group: Index(0) for replica in replicas}
        for replica, intent, txn_status in committed:
            if intent.step.piece:
                raise Unavailable(APPLYING_PIECES)
            resolved_at[replica.group] = self._resolve(replica, intent, txn_status)
            if not resolved_at[replica.group]:
                raise Unavailable("a transaction has committed, and cannot be applied here now")
        return list(resolved_at.values())

    async def _find_committed(
        self, held: Sequence[tuple[Replica, Intent]], timeout_s: float
    ) -> list[tuple[Replica, Intent, TxnStatus]]:
        """Returns the intents in `held` whose transactions have committed. Raises Unavailable."""
        checks = [
            txn_statuses_of(self._client, intent.step.primary, [intent.step.id], timeout_s)
            for _replica, intent in held
        ]
        outcomes = await asyncio.gather(*checks, return_exceptions=True)
        committed: list[tuple[Replica, Intent, TxnStatus]] = []
        for (replica, intent), outcome in zip(held, outcomes, strict=True):
            if isinstance(outcome, BaseException):
                raise Unavailable(f"the status of a transaction is not available: {outcome}")
            txn_status = outcome[0]
            if txn_status is None or txn_status.kind is not TxnStatusKind.COMMITTED:
                continue
            committed.append((replica, intent, txn_status))
        return committed

    def _resolve(self, replica: Replica, intent: Intent, txn_status: TxnStatus) -> Index:
        """Proposes to resolve `intent`, unless that is in the log already. Returns the entry's
        index, or 0 if the proposal was refused."""
        propose = partial(self._propose, replica, OperationKind.RESOLVE)
        step = self._resolve_step(replica, intent, txn_status)
        if intent.step.piece:
            return propose([encode_resolve(step)])
        return self._resolves_of(replica).propose_now(intent, step, propose)

    def _resolve_step(self, replica: Replica, intent: Intent, txn_status: TxnStatus) -> Resolve:
        writes, number = 0, 0
        if txn_status.kind is TxnStatusKind.COMMITTED:
            writes = txn_status.writes
            parts = zip(txn_status.keys, txn_status.intents, strict=True)
            number = next((each for key, each in parts if self._group(key) == replica.group), 0)
            if intent.step.piece:  # a piece after the last one is a late copy
                number = intent.index if intent.index <= number else 0
        return Resolve(intent.step.id, number, writes)

    # Transaction statuses, which are decided here

    def _clean_up_txn_statuses(self, replica: Replica) -> None:
        """Starts deleting the statuses of transactions that were decided a while ago.

        A lease that expired a while ago is first replaced by an abort.
        """
        state = replica.state
        if state is None:
            return
        before, now = self._first_seen_at.get(replica.group, {}), self._ticks
        seen = {
            txn_id: before.get(txn_id, now) for txn_id, _txn_status in state.txn_statuses.items()
        }
        self._first_seen_at[replica.group] = seen
        old: list[tuple[bytes, TxnStatus]] = []
        aborts: list[bytes] = []
        for txn_id, txn_status in state.txn_statuses.transactions():
            age_ms = (now - seen[txn_id]) * self._tick_ms
            is_aborted = txn_status.kind is TxnStatusKind.ABORTED
            if state.intents.pieces_of(txn_id):
                continue  # this partition still needs the status itself
            if not txn_status.is_decided:
                del seen[txn_id]  # the age of a status counts from the decision
                if not txn_status.is_leased_at(self._host.clock_ms(replica) - ABORTS_KEPT_MS):
                    aborts.append(encode_abort(txn_id))
            elif age_ms >= (
                ABORTS_KEPT_MS if is_aborted else _COMMITS_KEPT * self._abandoned_after_ms
            ):
                old.append((txn_id, txn_status))
        if aborts:
            self._propose(replica, OperationKind.ABORT, aborts[:_TASKS_MAX])
        if old:
            task = asyncio.get_running_loop().create_task(self._forget(replica, old[:_TASKS_MAX]))
            self._forgetting[replica.group] = task
            task.add_done_callback(partial(self._on_forget_done, replica.group))

    def _on_forget_done(self, group: GroupId, task: asyncio.Task[None]) -> None:
        del self._forgetting[group]
        if not task.cancelled() and (problem := task.exception()) is not None:
            self._host.fail(problem)

    async def _forget(self, replica: Replica, old: Sequence[tuple[bytes, TxnStatus]]) -> None:
        unneeded = await asyncio.gather(
            *(self._is_unneeded(txn_id, txn_status) for txn_id, txn_status in old)
        )
        steps = [
            encode_forget(txn_id, txn_status.index)
            for (txn_id, txn_status), is_unneeded in zip(old, unneeded, strict=True)
            if is_unneeded
        ]
        if steps:
            with self._host.guard:
                self._propose(replica, OperationKind.FORGET, steps)

    async def _is_unneeded(self, txn_id: bytes, txn_status: TxnStatus) -> bool:
        """Whether a transaction's stored outcome can be deleted, because no partition still has the
        transaction prepared.

        Enforces invariant T3 of docs/internals/protocols.md.
        """
        try:
            for key, number in zip(txn_status.keys, txn_status.intents, strict=True):
                (there,) = await txn_statuses_of(self._client, key, [txn_id], _REQUEST_TIMEOUT_S)
                if there is not None and there.index <= number:
                    return False
        except KVStoreError:
            return False
        return True

    # Shared helpers

    def _propose(self, replica: Replica, kind: OperationKind, steps: Sequence[bytes]) -> Index:
        count = len(steps)
        command = encode_command(bytes([kind]) * count, [b""] * count, steps, knows_intents=True)
        with contextlib.suppress(ProposalRefused):
            return self._host.propose(replica, command)
        return Index(0)

    def _group(self, key: bytes) -> GroupId:
        cluster_map = self._host.meta.map
        partitions = 1 if cluster_map is None else len(cluster_map.partitions)
        return group_of(partition_for(key, partitions))


def _first_intent(replica: Replica, txn_id: bytes) -> Intent | None:
    return None if replica.state is None else replica.state.intents.first_of(txn_id)


def _has_lost_its_lock(replica: Replica, intent: Intent) -> bool:
    """Returns whether the transaction of `intent` has a permit from a lock that has been released
    or has expired since. The lock's next holder then waits for that transaction."""
    if (state := replica.state) is None or not replica.is_leader:
        return False
    for lock, token in state.intents.permits_of(intent.step.id):
        (stored,) = state.get_unexpired([lock])
        if stored is None or version_and_create_revision(stored)[1] != token:
            return True
    return False


def _transactions_in(replicas: Sequence[Replica]) -> list[tuple[Replica, Intent]]:
    """Returns the intent, or the first piece, of each transaction prepared in `replicas`."""
    return [
        (replica, intent)
        for replica in replicas
        if replica.state is not None
        for intent in replica.state.intents.transactions_on_keys()
    ]
