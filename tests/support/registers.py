"""A workload in which every response can be checked: registers whose values only increase.

Each register has readers and one writer, which writes 1, 2, 3, … and waits for each response. A
read must return at least the value that was acknowledged before it began, and at most the value
that was sent before it ended. A write that definitely failed must not be visible, and its number is
written again.
"""

import asyncio
from dataclasses import dataclass, field
from random import Random

from kvstore import AsyncClient, KVStoreError, Outcome, OutcomeUnknown


class Violation(AssertionError):
    """The cluster violated a consistency guarantee."""


@dataclass
class Register:
    """A key, with the highest numbers that were sent and acknowledged for it."""

    key: bytes
    acknowledged: int = 0
    sent: int = 0

    def check(self, value: bytes | None, minimum: int) -> None:
        found = int(value or b"0")
        if not minimum <= found <= self.sent:
            raise Violation(
                f"{self.key!r} held {found}; {minimum} was acknowledged before, {self.sent} sent"
            )


@dataclass
class Tally:
    """Counts of operations, by outcome."""

    acknowledged: int = 0
    unknown: int = 0
    refused: int = 0
    reads: int = 0
    last_error: KVStoreError | None = None


@dataclass
class Workload:
    """Runs writers and readers on `count` registers until `stop` is set."""

    client: AsyncClient
    count: int
    prefix: bytes = b"register/"
    timeout_s: float = 10.0
    value_bytes: int = 0
    """Numbers are padded with spaces to this size, so that logs and tables fill."""
    pause_s: float = 0.0
    """Each task's pause between operations. It leaves CPU time for nodes that are starting."""
    tally: Tally = field(default_factory=Tally)
    stop: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self._may_write = asyncio.Event()
        self._may_write.set()
        self._writing = 0
        self.registers = [Register(self.prefix + b"%04d" % i) for i in range(self.count)]
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        for register in self.registers:
            self._tasks.append(asyncio.create_task(self._write(register)))
        for number in range(max(1, self.count // 4)):
            self._tasks.append(asyncio.create_task(self._read(Random(number))))

    async def finish(self) -> None:
        """Stops the workload, and re-raises the error of a failed task."""
        self.stop.set()
        self.resume()
        await asyncio.gather(*self._tasks)

    def raise_if_failed(self) -> None:
        """Re-raises the error of a task that has failed, such as a `Violation`."""
        for task in self._tasks:
            if task.done():
                task.result()

    async def pause(self) -> None:
        """Pauses the writers, and waits until no write is in flight. Reads continue."""
        self._may_write.clear()
        while self._writing:
            self.raise_if_failed()
            await asyncio.sleep(0.01)

    def resume(self) -> None:
        """Resumes the writers after `pause`."""
        self._may_write.set()

    async def wait_for_acks(self, count: int, within_s: float = 30.0) -> None:
        """Waits until `count` more writes are acknowledged. Raises at once on a violation."""
        target = self.tally.acknowledged + count
        try:
            async with asyncio.timeout(within_s):
                while self.tally.acknowledged < target:
                    self.raise_if_failed()
                    await asyncio.sleep(0.02)
        except TimeoutError:
            last = self.tally.last_error
            raise AssertionError(f"no {count} writes more in {within_s} s; {last!r} last") from None

    async def verify(self) -> None:
        """Reads and checks every register. Writes may continue meanwhile."""
        minimums = [register.acknowledged for register in self.registers]
        values = await asyncio.gather(
            *(self.client.get(register.key, timeout_s=30.0) for register in self.registers)
        )
        for register, value, minimum in zip(self.registers, values, minimums, strict=True):
            register.check(value, minimum)

    async def _write(self, register: Register) -> None:
        number = 0
        while not self.stop.is_set():
            await asyncio.sleep(self.pause_s)
            await self._may_write.wait()
            number += 1
            register.sent = number
            self._writing += 1
            try:
                value = b"%-*d" % (self.value_bytes, number)
                await self.client.put(register.key, value, timeout_s=self.timeout_s)
            except OutcomeUnknown as error:
                self.tally.unknown += 1
                self.tally.last_error = error
                continue
            except KVStoreError as error:
                if error.outcome is not Outcome.DEFINITE:
                    raise Violation(f"an error of a write leaves it open: {error!r}") from error
                self.tally.refused += 1
                self.tally.last_error = error
                number -= 1
                continue
            finally:
                self._writing -= 1
            register.acknowledged = number
            self.tally.acknowledged += 1

    async def _read(self, random: Random) -> None:
        while not self.stop.is_set():
            await asyncio.sleep(self.pause_s)
            register = random.choice(self.registers)
            minimum = register.acknowledged
            try:
                value = await self.client.get(register.key, timeout_s=self.timeout_s)
            except KVStoreError as error:
                self.tally.last_error = error
                continue
            register.check(value, minimum)
            self.tally.reads += 1
