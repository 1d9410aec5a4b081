"""Ends what transactions over several partitions have left open, as when a client has died.

Whoever leads a partition looks after the transactions that hold its keys: it asks their homes how
they ended, and does here what follows from that. If a home has not decided after the transaction's
time, it is told to abort it. Whoever leads a home forgets how a transaction ended when nobody needs
to know it any more.

Clients do all of that themselves, right after the commit. So here is nothing to do as a rule.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvstore.client import AsyncClient
from kvstore.client.txn.resolve import abort, fates_of
from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index, PartitionId, group_of
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.routing import key_hash
from kvstore.codec.steps import HOLD_MS_MAX, Fate, FateKind, Resolve, encode_forget, encode_resolve
from kvstore.errors import KVStoreError
from kvstore.replica.host import Host
from kvstore.replica.replica import Replica
from kvstore.replica.requests import Answer, Status
from kvstore.storage.state.intents import Hold

SOON_MS = 500
"""A hold that is older was not ended by its client."""
ABORTS_KEPT_MS = 60_000
"""After that, nobody is on the way with a step of an aborted transaction, or he has to begin anew.
"""
_ASK_S: Final = 1.0
"""The time that other partitions have to answer."""
_LOOK_TICKS: Final = 4
_TASKS_MAX: Final = 256


_NOT_NOW: Final = Answer(
    Status.UNAVAILABLE, detail="a transaction has written the key, which cannot be done here now"
)


class OpenTransactions:
    """See the module."""

    def __init__(self, host: Host, client: AsyncClient, tick_ms: int) -> None:
        """`client` asks other partitions, wherever they are led."""
        self._host = host
        self._client = client
        self._tick_ms = tick_ms
        self._ticks = 0
        self._asked: dict[tuple[GroupId, bytes], asyncio.Task[None]] = {}
        """By transaction, whose home is being asked."""
        self._forgetting: dict[GroupId, asyncio.Task[None]] = {}
        self._seen: dict[GroupId, dict[bytes, int]] = {}
        """The fates that partitions keep, each with the tick in which it was first seen."""
        host.held_reads.ask = self.ask

    async def close(self) -> None:
        """Asks nobody any more."""
        self._host.held_reads.ask = None
        tasks = [*self._asked.values(), *self._forgetting.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def tick(self) -> None:
        """Time passes: looks now and then at what is open in the partitions that are led here."""
        self._ticks += 1
        if self._ticks % _LOOK_TICKS:
            return
        for group, replica in self._host.replicas.items():
            state = replica.state
            if state is None or not replica.is_leader:
                self._seen.pop(group, None)
                continue
            if len(state.holds):
                clock_ms = self._host.clock_ms(replica)
                for _name, hold in list(state.holds.items()):
                    if clock_ms - hold.clock_ms >= SOON_MS and len(self._asked) < _TASKS_MAX:
                        self.ask(replica, hold)
            if len(state.fates) and group not in self._forgetting:
                self._look_at_fates(replica)

    # Holds, whose homes decide

    def ask(self, replica: Replica, hold: Hold) -> None:
        """Asks the home of a transaction how it ended, and does here what follows. Where that is
        under way, it is done once more for those who have begun to wait since."""
        place = replica.group, hold.step.id
        if place not in self._asked:
            task = asyncio.get_running_loop().create_task(self._end(replica, hold))
            self._asked[place] = task
            task.add_done_callback(self._have_asked)

    def _have_asked(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (problem := task.exception()) is not None:
            self._host.fail(problem)

    async def _end(self, replica: Replica, hold: Hold) -> None:
        held_reads, place = self._host.held_reads, (replica.group, hold.step.id)
        requests = held_reads.take(*place)
        while True:
            refusal, done_at = await self._ask_home(replica, hold)
            with self._host.guard:
                if refusal is None:
                    held_reads.settle(replica, hold, requests, done_at)
                for request in requests if refusal is not None else ():
                    request.settle(refusal)  # type: ignore[arg-type]  # it is one
            requests = held_reads.take(*place)
            if not requests:
                del self._asked[place]
                return

    async def _ask_home(self, replica: Replica, hold: Hold) -> tuple[Answer | None, Index]:
        """Why that cannot be told now, or the entry with which the transaction's part is done here;
        0: it has not committed."""
        name, home = hold.step.id, hold.step.home
        try:
            (fate,) = await fates_of(self._client, home, [name], _ASK_S)
            age_ms = self._host.clock_ms(replica) - hold.clock_ms if replica.is_leader else 0
            if fate is None and age_ms >= min(hold.step.patience_ms, HOLD_MS_MAX):
                fate = await abort(self._client, home, name, _ASK_S)
        except KVStoreError as problem:
            detail = f"a transaction holds the key, and its home does not answer: {problem}"
            return Answer(Status.UNAVAILABLE, detail=detail), Index(0)
        if fate is None:
            return None, Index(0)
        done_at = self._resolve(replica, hold, fate)
        if fate.kind is FateKind.COMMITTED:
            return (None if done_at else _NOT_NOW), done_at
        return None, Index(0)

    def _resolve(self, replica: Replica, hold: Hold, fate: Fate) -> Index:
        """Proposes to end `hold`. Returns the entry with which that is done; 0: it could not be
        proposed."""
        writes, number = 0, 0
        if fate.kind is FateKind.COMMITTED:
            writes = fate.writes
            parts = zip(fate.keys, fate.holds, strict=True)
            number = next((each for key, each in parts if self._group(key) == replica.group), 0)
        step = encode_resolve(Resolve(hold.step.id, number, writes))
        return self._propose(replica, OperationKind.RESOLVE, [step])

    # Fates, decided here

    def _look_at_fates(self, replica: Replica) -> None:
        """Begins to forget those that have been there for a while."""
        state = replica.state
        if state is None:
            return
        before, now = self._seen.get(replica.group, {}), self._ticks
        seen = {name: before.get(name, now) for name, _fate in state.fates.items()}
        self._seen[replica.group] = seen
        old: list[tuple[bytes, Fate]] = []
        for name, fate in state.fates.transactions():
            age_ms = (now - seen[name]) * self._tick_ms
            is_aborted = fate.kind is FateKind.ABORTED
            if age_ms >= (ABORTS_KEPT_MS if is_aborted else SOON_MS):
                old.append((name, fate))
        if old:
            task = asyncio.get_running_loop().create_task(self._forget(replica, old[:_TASKS_MAX]))
            self._forgetting[replica.group] = task
            task.add_done_callback(partial(self._have_forgotten, replica.group))

    def _have_forgotten(self, group: GroupId, task: asyncio.Task[None]) -> None:
        del self._forgetting[group]
        if not task.cancelled() and (problem := task.exception()) is not None:
            self._host.fail(problem)

    async def _forget(self, replica: Replica, old: Sequence[tuple[bytes, Fate]]) -> None:
        unneeded = await asyncio.gather(*(self._is_unneeded(name, fate) for name, fate in old))
        steps = [
            encode_forget(name, fate.index)
            for (name, fate), is_unneeded in zip(old, unneeded, strict=True)
            if is_unneeded
        ]
        if steps:
            with self._host.guard:
                self._propose(replica, OperationKind.FORGET, steps)

    async def _is_unneeded(self, name: bytes, fate: Fate) -> bool:
        """Whether no hold is left that waits for `fate`."""
        try:
            for key, number in zip(fate.keys, fate.holds, strict=True):
                (there,) = await fates_of(self._client, key, [name], _ASK_S)
                if there is not None and there.index == number:
                    return False
        except KVStoreError:
            return False
        return True

    # Both

    def _propose(self, replica: Replica, kind: OperationKind, steps: Sequence[bytes]) -> Index:
        count = len(steps)
        command = encode_command(bytes([kind]) * count, [b""] * count, steps, knows_holds=True)
        with contextlib.suppress(ProposalRefused):
            return self._host.propose(replica, command)
        return Index(0)

    def _group(self, key: bytes) -> GroupId:
        cluster_map = self._host.meta.map
        partitions = 1 if cluster_map is None else len(cluster_map.partitions)
        return group_of(PartitionId(partition_of_hash(key_hash(key), partitions)))
