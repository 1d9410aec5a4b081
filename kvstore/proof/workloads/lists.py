"""Short transactions on lists and registers, with keys in any partitions.

Single operations on the same keys run concurrently. The reads reveal the order in which all of them
took effect.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from random import Random
from typing import Final

from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.errors import TransactionConflict
from kvstore.proof.judge.operation import SEPARATOR, Kind, Step
from kvstore.proof.workloads.session import Session
from kvstore.proof.workloads.workload import READ_BACK_S, Workload

_KEYS: Final = 3
"""The number of lists, and of registers, per object."""
_STEPS_MAX: Final = 5
_PLAIN: Final = 0.2
"""Share of operations that are not transactions."""

Plan = list[tuple[Kind, bytes]]


class Lists(Workload):
    """Runs transactions and single operations on a few lists and registers."""

    name = "lists"
    is_spread = True

    async def step(self, session: Session, random: Random) -> None:
        """Runs one or more concurrent transactions or single operations on one group of keys."""
        name = self.draw_object(random)
        await self.at_once(random, lambda: self._operate(session, random, name))

    async def _operate(self, session: Session, random: Random, name: bytes) -> None:
        if random.random() < _PLAIN:
            ((op, key),) = _draw_plan(random, name, 1)
            await _do_plainly(session, op, key)
            return
        await _run(session, name, _draw_plan(random, name, random.randint(1, _STEPS_MAX)))

    async def read_back(self, session: Session, key: bytes) -> None:
        """Reads all lists and registers that belong to `key` in one transaction."""
        if not await self.knows_transactions(session):
            return
        plan = [(Kind.GET, each) for each in (*_lists(key), *_registers(key))]
        await _run(session, key, plan, READ_BACK_S)


def _lists(name: bytes) -> list[bytes]:
    return [b"%b/list%d" % (name, number) for number in range(_KEYS)]


def _registers(name: bytes) -> list[bytes]:
    return [b"%b/register%d" % (name, number) for number in range(_KEYS)]


def _draw_plan(random: Random, name: bytes, steps: int) -> Plan:
    plan = []
    for _ in range(steps):
        write, keys = random.choice(((Kind.APPEND, _lists(name)), (Kind.PUT, _registers(name))))
        plan.append((random.choice((Kind.GET, write)), random.choice(keys)))
    return plan


async def _run(session: Session, name: bytes, plan: Plan, timeout_s: float | None = None) -> None:
    """Runs `plan` in a transaction.

    Each attempt is recorded as its own transaction, with new values, because the writes of an
    aborted attempt must never be read.
    """
    with ExitStack() as current:

        async def attempt(txn: AsyncTransaction[bytes]) -> None:
            with suppress(TransactionConflict), current.pop_all():
                raise TransactionConflict("another transaction was faster")
            steps: list[Step] = []
            current.enter_context(session.asking(Kind.TXN, name, steps=steps))
            for op, key in plan:
                if op is Kind.GET:
                    steps.append(Step(op, key, await txn.get(key)))
                    continue
                value = session.new_value()
                steps.append(Step(op, key, value))
                if op is Kind.PUT:
                    txn.put(key, value)
                else:
                    txn.append(key, value + SEPARATOR)

        await session.client.run(attempt, timeout_s=timeout_s)


async def _do_plainly(session: Session, op: Kind, key: bytes) -> None:
    if op is Kind.GET:
        await session.get(key)
        return
    value = session.new_value()
    with session.asking(op, key, value):
        if op is Kind.PUT:
            await session.client.put(key, value)
        else:
            await session.client.append(key, value + SEPARATOR)
