"""A workload that checks every read of one session.

All tasks of a client share one session. Each task writes increasing numbers to its own key, and
reads any key with session consistency. When a read begins, the workload records what the session
has seen: the highest revision of each partition, and the highest number of each key. The read must
not return anything older.
"""

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from random import Random

from kvstore import Answer, AsyncClient, Consistency, KVStoreError, Outcome
from tests.support.registers import Violation


@dataclass
class SessionWorkload:
    """Runs `tasks` concurrent callers in one session until `stop` is set."""

    client: AsyncClient
    tasks: int
    seed: int = 1
    write_share: float = 0.05
    prefix: str = "session/"
    pause_s: float = 0.0
    """Each task's pause between operations. It leaves CPU time for nodes that are starting."""
    stop: asyncio.Event = field(default_factory=asyncio.Event)
    reads: int = 0
    writes: int = 0
    failed: int = 0
    last_error: KVStoreError | None = None
    served_by: Counter[str] = field(default_factory=Counter)
    """Session reads, by the node that served them."""
    revisions: Counter[int] = field(default_factory=Counter)
    """The highest revision seen, by partition."""
    numbers: Counter[str] = field(default_factory=Counter)
    """The highest number seen, by key."""
    _running: list[asyncio.Task[None]] = field(default_factory=list)

    def start(self) -> None:
        self._running = [
            asyncio.create_task(self._run(number, Random(self.seed * 100_003 + number)))
            for number in range(self.tasks)
        ]

    async def wait_for_reads(self, count: int, within_s: float = 60.0) -> None:
        """Waits until `count` more reads are served. Re-raises the error of a failed task."""
        wanted = self.reads + count
        async with asyncio.timeout(within_s):
            while self.reads < wanted:
                for task in self._running:
                    if task.done():
                        task.result()
                await asyncio.sleep(0.01)

    async def finish(self) -> None:
        self.stop.set()
        await asyncio.gather(*self._running)

    def _key(self, number: int) -> str:
        return f"{self.prefix}{number}"

    async def _run(self, own: int, random: Random) -> None:
        written = 0
        while not self.stop.is_set():
            if random.random() < self.write_share:
                written += 1
                await self._write(self._key(own), written)
            else:
                await self._read(self._key(random.randrange(self.tasks)))
            # Yield even with no pause: on a closed client all calls fail without yielding.
            await asyncio.sleep(self.pause_s)

    async def _write(self, key: str, number: int) -> None:
        try:
            await self.client.put(key, str(number), timeout_s=20.0)
        except KVStoreError as problem:
            self.failed += problem.outcome is Outcome.DEFINITE
            self.last_error = problem
            return
        self.writes += 1
        self.numbers[key] = max(self.numbers[key], number)

    async def _read(self, key: str) -> None:
        # Copy the revisions of all partitions: only the receipt will name the key's partition.
        number, revisions = self.numbers[key], self.revisions.copy()
        try:
            answer = await self.client.read(key, consistency=Consistency.SESSION, timeout_s=20.0)
        except KVStoreError as problem:
            self.failed += 1
            self.last_error = problem
            return
        self.reads += 1
        self.served_by[answer.receipt.node] += 1
        self._check(key, answer, number, revisions)

    def _check(self, key: str, answer: Answer, number: int, revisions: Counter[int]) -> None:
        receipt = answer.receipt
        if receipt.revision < revisions[receipt.partition]:
            raise Violation(
                f"{receipt.node} served partition {receipt.partition} at revision"
                f" {receipt.revision}; the session had seen {revisions[receipt.partition]}"
            )
        found = int(answer.value or b"0")
        if found < number:
            raise Violation(f"{receipt.node}: {key} held {found}; the session had seen {number}")
        self.numbers[key] = max(self.numbers[key], found)
        self.revisions[receipt.partition] = max(self.revisions[receipt.partition], receipt.revision)
