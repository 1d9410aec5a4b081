"""Cleans up after multi-partition transactions, for example when their client has died.

A prepared transaction leaves an *intent*, its locks and pending writes, in a partition. For each
lingering intent, the leader asks the transaction's primary partition for the outcome, and resolves
(applies or discards) the intent accordingly. If the transaction is still undecided after its
timeout, the primary is told to abort it. The leader of a primary partition deletes a transaction's
status once no partition needs it.

Clients do all this themselves right after a commit, so there is usually nothing to do here.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvstore.client import AsyncClient
from kvstore.client.txn.resolve import abort, txn_statuses_of
from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index, group_of
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.routing import partition_for
from kvstore.codec.steps import (
    INTENT_MS_MAX,
    Resolve,
    TxnStatus,
    TxnStatusKind,
    encode_forget,
    encode_resolve,
)
from kvstore.errors import KVStoreError, Unavailable
from kvstore.replica.host import Host
from kvstore.replica.replica import Replica
from kvstore.replica.requests import SectionResult, Status
from kvstore.storage.state.intents import Intent

SOON_MS = 500
"""An intent older than this is assumed to be abandoned by its client."""
ABORTS_KEPT_MS = 60_000
"""How long an abort is remembered. A client whose step arrives even later must start over."""
_ASK_S: Final = 1.0
"""The timeout of requests to other partitions."""
_LOOK_TICKS: Final = 4
_TASKS_MAX: Final = 256


_NOT_NOW: Final = SectionResult(
    Status.UNAVAILABLE, detail="a committed transaction on the key cannot be applied here now"
)


class IntentResolver:
    """Releases abandoned transaction locks (intents), and deletes unneeded transaction statuses.

    Acts only on the partitions that this node leads.
    """

    def __init__(self, host: Host, client: AsyncClient, tick_ms: int) -> None:
        """Creates a resolver for the partitions that `host` leads.

        `client` sends the requests to other partitions, wherever they are led.
        """
        self._host = host
        self._client = client
        self._tick_ms = tick_ms
        self._ticks = 0
        self._asked: dict[tuple[GroupId, bytes], asyncio.Task[None]] = {}
        """The running status checks, by group and transaction id."""
        self._forgetting: dict[GroupId, asyncio.Task[None]] = {}
        self._seen: dict[GroupId, dict[bytes, int]] = {}
        """The tick at which each stored transaction status was first seen, by group and id."""
        host.intent_reads.ask = self.ask

    async def close(self) -> None:
        """Cancels all running status checks and cleanups, and stops reads from starting new
        checks."""
        self._host.intent_reads.ask = None
        tasks = [*self._asked.values(), *self._forgetting.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def tick(self) -> None:
        """Periodically looks for old transaction locks and statuses in the partitions led here."""
        self._ticks += 1
        if self._ticks % _LOOK_TICKS:
            return
        for group, replica in self._host.replicas.items():
            state = replica.state
            if state is None or not replica.is_leader:
                self._seen.pop(group, None)
                continue
            if len(state.intents):
                clock_ms = self._host.clock_ms(replica)
                for _name, intent in list(state.intents.items()):
                    if clock_ms - intent.clock_ms >= SOON_MS and len(self._asked) < _TASKS_MAX:
                        self.ask(replica, intent)
            if len(state.txn_statuses) and group not in self._forgetting:
                self._look_at_txn_statuses(replica)

    # Intents, which their primary partitions decide

    def ask(self, replica: Replica, intent: Intent) -> None:
        """Starts asking a transaction's primary partition for its outcome.

        The outcome is needed to release the transaction's locks here (`intent`). If such a check is
        already running, reads that arrived after its start get a second check.
        """
        place = replica.group, intent.step.id
        if place not in self._asked:
            task = asyncio.get_running_loop().create_task(self._end(replica, intent))
            self._asked[place] = task
            task.add_done_callback(self._have_asked)

    def _have_asked(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (problem := task.exception()) is not None:
            self._host.fail(problem)

    async def _end(self, replica: Replica, intent: Intent) -> None:
        """Checks the status of the transaction of `intent`, and serves or refuses the reads that
        wait for it. Repeats the check while further reads have arrived meanwhile."""
        intent_reads, place = self._host.intent_reads, (replica.group, intent.step.id)
        requests = intent_reads.take(*place)
        while True:
            refusal, done_at = await self._ask_primary(replica, intent)
            with self._host.guard:
                if refusal is None:
                    intent_reads.settle(replica, intent, requests, done_at)
                else:
                    for request in requests:
                        request.settle(refusal)
            requests = intent_reads.take(*place)
            if not requests:
                del self._asked[place]
                return

    async def _ask_primary(
        self, replica: Replica, intent: Intent
    ) -> tuple[SectionResult | None, Index]:
        """Checks the transaction's status, and proposes to resolve `intent` if it is decided.

        Returns a refusal if reads cannot be served now. Otherwise returns None and the index of the
        resolving entry, which is 0 if the transaction has not committed.
        """
        name, primary = intent.step.id, intent.step.primary
        try:
            (txn_status,) = await txn_statuses_of(self._client, primary, [name], _ASK_S)
            age_ms = self._host.clock_ms(replica) - intent.clock_ms if replica.is_leader else 0
            if txn_status is None and age_ms >= min(intent.step.timeout_ms, INTENT_MS_MAX):
                txn_status = await abort(self._client, primary, name, _ASK_S)
        except KVStoreError as problem:
            detail = (
                f"a transaction holds the key, and its primary partition does not answer: {problem}"
            )
            return SectionResult(Status.UNAVAILABLE, detail=detail), Index(0)
        if txn_status is None:
            return None, Index(0)
        if txn_status.kind is TxnStatusKind.COMMITTED:
            done_at = self._resolve(replica, intent, txn_status)
            return (None if done_at else _NOT_NOW), done_at
        if not replica.snapshot_pauses:  # an expired key vanishes when its intent is discarded
            self._resolve(replica, intent, txn_status)
        return None, Index(0)

    async def resolve_committed(self, replicas: Sequence[Replica], timeout_s: float) -> list[Index]:
        """Proposes to finish, in `replicas`, every prepared transaction that has committed
        elsewhere.

        That includes transactions that only read here, since their locks keep keys from expiring.
        Returns for each replica the index of the last entry proposed, or 0. Raises Unavailable.
        """
        held = [
            (replica, intent)
            for replica in replicas
            if replica.state is not None
            for _name, intent in replica.state.intents.items()
        ]
        checks = [
            txn_statuses_of(self._client, intent.step.primary, [intent.step.id], timeout_s)
            for _replica, intent in held
        ]
        outcomes = await asyncio.gather(*checks, return_exceptions=True)
        resolved_at = {replica.group: Index(0) for replica in replicas}
        for (replica, intent), outcome in zip(held, outcomes, strict=True):
            if isinstance(outcome, BaseException):
                raise Unavailable(f"the status of a transaction is not available: {outcome}")
            txn_status = outcome[0]
            if txn_status is None or txn_status.kind is not TxnStatusKind.COMMITTED:
                continue
            resolved_at[replica.group] = self._resolve(replica, intent, txn_status)
            if not resolved_at[replica.group]:
                raise Unavailable("a transaction has committed, and cannot be applied here now")
        return list(resolved_at.values())

    def _resolve(self, replica: Replica, intent: Intent, txn_status: TxnStatus) -> Index:
        """Proposes to resolve `intent`; returns the entry's index, or 0 if that was refused."""
        writes, number = 0, 0
        if txn_status.kind is TxnStatusKind.COMMITTED:
            writes = txn_status.writes
            parts = zip(txn_status.keys, txn_status.intents, strict=True)
            number = next((each for key, each in parts if self._group(key) == replica.group), 0)
        step = encode_resolve(Resolve(intent.step.id, number, writes))
        return self._propose(replica, OperationKind.RESOLVE, [step])

    # Transaction statuses, which are decided here

    def _look_at_txn_statuses(self, replica: Replica) -> None:
        """Starts deleting the stored outcomes of transactions that were decided a while ago."""
        state = replica.state
        if state is None:
            return
        before, now = self._seen.get(replica.group, {}), self._ticks
        seen = {name: before.get(name, now) for name, _txn_status in state.txn_statuses.items()}
        self._seen[replica.group] = seen
        old: list[tuple[bytes, TxnStatus]] = []
        for name, txn_status in state.txn_statuses.transactions():
            age_ms = (now - seen[name]) * self._tick_ms
            is_aborted = txn_status.kind is TxnStatusKind.ABORTED
            if age_ms >= (ABORTS_KEPT_MS if is_aborted else SOON_MS):
                old.append((name, txn_status))
        if old:
            task = asyncio.get_running_loop().create_task(self._forget(replica, old[:_TASKS_MAX]))
            self._forgetting[replica.group] = task
            task.add_done_callback(partial(self._have_forgotten, replica.group))

    def _have_forgotten(self, group: GroupId, task: asyncio.Task[None]) -> None:
        del self._forgetting[group]
        if not task.cancelled() and (problem := task.exception()) is not None:
            self._host.fail(problem)

    async def _forget(self, replica: Replica, old: Sequence[tuple[bytes, TxnStatus]]) -> None:
        unneeded = await asyncio.gather(
            *(self._is_unneeded(name, txn_status) for name, txn_status in old)
        )
        steps = [
            encode_forget(name, txn_status.index)
            for (name, txn_status), is_unneeded in zip(old, unneeded, strict=True)
            if is_unneeded
        ]
        if steps:
            with self._host.guard:
                self._propose(replica, OperationKind.FORGET, steps)

    async def _is_unneeded(self, name: bytes, txn_status: TxnStatus) -> bool:
        """Whether a transaction's stored outcome can be deleted, because no partition still has the
        transaction prepared."""
        try:
            for key, number in zip(txn_status.keys, txn_status.intents, strict=True):
                (there,) = await txn_statuses_of(self._client, key, [name], _ASK_S)
                if there is not None and there.index == number:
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
