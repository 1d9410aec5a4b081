"""Banks: transactions move money between accounts, and none is created or lost.

Accounts start at zero and may go negative, so a bank's total is always zero.
"""

import asyncio
from contextlib import aclosing
from random import Random
from typing import Final

from kvstore import Get, Increment
from kvstore.codec.record import Record
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads.session import WorkloadSession
from kvstore.proof.workloads.workload import Workload

_ACCOUNTS: Final = 3
_PAUSE_S_MAX: Final = 0.5


class BankWorkload(Workload):
    """Transfers money between accounts that share a partition, and reads the totals."""

    name = "bank"
    operations_max = 5000
    object_name = b"{%d.%d}"

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Transfers an amount, or reads all accounts with a transaction or a consistent scan."""
        bank, draw = self.draw_object(random), random.random()
        if draw < 0.25:
            await self.read_back(session, bank)
            return
        if draw < 0.4:
            await _scan(session, bank, random.uniform(0, _PAUSE_S_MAX))
            return
        (one, other), amount = random.sample(range(_ACCOUNTS), 2), random.randint(1, 20)
        accounts = _accounts(bank)
        moves = [Increment(accounts[one], -amount), Increment(accounts[other], amount)]
        with session.recording(OpKind.TRANSFER, bank, b"%d from %d to %d" % (amount, one, other)):
            await session.client.transaction(then=moves)

    async def read_back(self, session: WorkloadSession, key: bytes) -> None:
        """Reads all accounts in one transaction."""
        with session.recording(OpKind.BALANCES, key) as result:
            found = await session.client.transaction(then=[Get(each) for each in _accounts(key)])
            balances = [each.value if isinstance(each, Record) else b"0" for each in found.results]
            result.outputs = tuple(balances)


async def _scan(session: WorkloadSession, bank: bytes, pause_s: float) -> None:
    """Reads all accounts with a consistent scan, which is resumed from a cursor after a pause."""
    balances, cursor = dict.fromkeys(_accounts(bank), b"0"), None
    with session.recording(OpKind.BALANCES, bank) as result:
        scan = session.client.scan(prefix=bank + b"/", consistent=True)
        async with aclosing(scan) as entries:
            async for key, value in entries:
                balances[key], cursor = value, scan.pin()
                break
        if cursor is not None:
            await asyncio.sleep(pause_s)
            async for key, value in session.client.scan(cursor=cursor):
                balances[key] = value
        result.outputs = tuple(balances.values())


def _accounts(bank: bytes) -> list[bytes]:
    return [bank + b"/%d" % account for account in range(_ACCOUNTS)]
