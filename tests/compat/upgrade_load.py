"""A program that uses a cluster during an upgrade, with the library of either release.

    python upgrade_load.py ENDPOINTS NAME

It runs until its standard input ends. Then it prints, for each of its counters, how many increments
were acknowledged and how many have an unknown outcome.
Programs with different names share the accounts, the ledger and the lock. A violation ends the
program with a traceback.
"""

from __future__ import annotations

import asyncio
import json
import random
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from kvstore import AsyncClient, Compare, Increment, KVStoreError, Outcome, Put

if TYPE_CHECKING:
    from kvstore import AsyncTransaction, AsyncWatch

COUNTERS = 8
ACCOUNTS = [f"account/{number}" for number in range(12)]
LEDGER = [f"{{ledger/{number}}}" for number in range(4)]
"""Every fenced transaction writes all of these keys, so it waits for the one before it."""
LOCK = f"{LEDGER[1]}/lock"
"""The lock is in a partition where ledger transactions prepare, so it meets their intents."""
PAUSE_S = 0.02
RARE_PAUSE_S = 1.0
LOAD_KEYS = 5000
"""More than one log entry takes, so the transaction is prepared in pieces."""
TIMEOUT_S = 60


def counters_of(name: str) -> dict[str, str]:
    """The counters of a program, each with the method of `Program` that increments it."""
    return {f"count/{name}/{number}": "count" for number in range(COUNTERS)} | {
        f"transfers/{name}": "transfer",
        f"{LEDGER[0]}/{name}": "book",
        f"audits/{name}": "audit",
        f"loads/{name}": "load",
    }


class Program:
    """Each kind of work increments a counter by one."""

    def __init__(self, kv: AsyncClient, name: str) -> None:
        self.kv, self.name = kv, name
        self.stop = asyncio.Event()
        self.done = dict.fromkeys(counters_of(name), 0)
        self.unknown = self.done.copy()

    async def run(self) -> None:
        async with self.kv.watch(prefix=f"count/{self.name}/") as changes:
            await asyncio.gather(self.follow(changes), self.work())

    async def work(self) -> None:
        counters = counters_of(self.name).items()
        await asyncio.gather(*(self.repeat(getattr(self, kind), key) for key, kind in counters))

    async def repeat(self, step: Callable[[str], Awaitable[None]], counter: str) -> None:
        while not self.stop.is_set():
            try:
                await step(counter)
            except KVStoreError as problem:
                self.unknown[counter] += problem.outcome is Outcome.UNKNOWN
            await asyncio.sleep(PAUSE_S)

    async def count(self, counter: str) -> None:
        """A counter, a TTL, and a transaction within one partition."""
        kv = self.kv
        await kv.increment(counter)
        self.done[counter] += 1
        await kv.put(f"brief/{counter}", "x", ttl=0.5)
        twin = Put(f"{{{counter}}}/twin", str(self.done[counter]))
        await kv.transaction([Compare.exists(counter)], [twin, Increment(f"{{{counter}}}/sum")])
        assert int(await kv.get(f"{{{counter}}}/twin") or 0) == self.done[counter]
        assert int(await kv.get(counter) or 0) >= self.done[counter]

    async def transfer(self, counter: str) -> None:
        """Transactions over partitions: one moves money, and one checks the total."""

        async def move(txn: AsyncTransaction) -> None:
            payer, payee = random.sample(ACCOUNTS, 2)
            txn.put(payer, str(int(await txn.get(payer) or 0) - 5))
            txn.increment(payee, 5)
            txn.put(f"brief/{payer}", "x", ttl=0.5)
            txn.increment(counter)

        await self.kv.run(move)
        self.done[counter] += 1
        balances = await self.kv.run(lambda txn: txn.get_many(ACCOUNTS))
        assert sum(map(int, balances.values())) == 0, balances

    async def audit(self, counter: str) -> None:
        """A snapshot of all partitions shows every earlier write, and no half of a transfer."""
        async with self.kv.snapshot() as snapshot:
            assert int(await snapshot.get(counter) or 0) >= self.done[counter]
            balances = await snapshot.get_many(ACCOUNTS)
        assert sum(map(int, balances.values())) == 0, balances
        await self.kv.increment(counter)
        self.done[counter] += 1
        await asyncio.sleep(RARE_PAUSE_S)

    async def load(self, counter: str) -> None:
        """A large transaction, of which the first and the last piece are applied together."""
        keys = [f"{{load/{self.name}}}/{number}" for number in range(LOAD_KEYS)]
        value = str(random.random()).encode()

        async def write(txn: AsyncTransaction) -> None:
            for key in keys:
                txn.put(key, value)
            txn.increment(counter)

        await self.kv.run(write)
        self.done[counter] += 1
        assert [*(await self.kv.get_many([keys[0], keys[-1]])).values()] == [value, value]
        await asyncio.sleep(RARE_PAUSE_S)

    async def book(self, counter: str) -> None:
        """A fenced transaction over partitions, which writes the lock's token to the ledger."""

        async def write(token: int, txn: AsyncTransaction) -> list[int]:
            before = await txn.get_many(LEDGER)
            for key in LEDGER:
                txn.put(key, str(token))
            txn.increment(counter)
            return [int(value) for value in before.values()]

        async with self.kv.lock(LOCK) as lock:
            tokens = await self.kv.run(partial(write, lock.token), fence=lock.fence)
            self.done[counter] += 1
            assert not tokens or tokens == [tokens[0]] * len(LEDGER), tokens
            assert all(token < lock.token for token in tokens), (tokens, lock.token)

    async def follow(self, changes: AsyncWatch) -> None:
        """The watch reports every increment once, in order."""
        seen = {key: 0 for key in self.done if key.startswith("count/")}
        while not self.stop.is_set() or any(seen[key] < self.done[key] for key in seen):
            for change in await changes.take(wait_s=0.1):
                key = change.key.decode()
                seen[key] += 1
                assert int(change.value) == seen[key], (change, seen[key])


async def main(endpoints: str, name: str) -> None:
    async with AsyncClient(endpoints, timeout_s=TIMEOUT_S) as kv:
        program = Program(kv, name)
        asyncio.get_running_loop().add_reader(sys.stdin, program.stop.set)
        await program.run()
    json.dump({key: (done, program.unknown[key]) for key, done in program.done.items()}, sys.stdout)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
