"""A workload that detects duplicated and lost writes: increments whose responses may be dropped.

Each caller repeatedly adds 1 to a counter. In the end, a counter must include every acknowledged
increment once, and every increment with an unknown outcome at most once.
"""

import asyncio
from dataclasses import dataclass, field
from random import Random
from typing import Any

from kvstore import AsyncClient, KVStoreError, Outcome
from kvstore.client.transport.channel import DirectChannel
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code

_WRITE = kv_pb2.SECTION_KIND_WRITE
_OK = kv_pb2.SECTION_STATUS_OK


@dataclass
class ResponseDropper:
    """Drops responses to applied writes, so that the client has to retry them."""

    share: float
    """The fraction of such responses that is dropped."""
    random: Random
    calls: int = 0
    """How many calls lost their response."""
    commands: int = 0
    """How many applied commands those calls held. Each forces a retry of a completed write."""

    def channel(self, address: str) -> DroppingChannel:
        """Opens a channel that drops responses. Pass this method as a client's `open_channel`."""
        return DroppingChannel(address, self)


class DroppingChannel(DirectChannel):
    """A channel that sometimes loses its connection after the node has applied a write."""

    def __init__(self, address: str, dropper: ResponseDropper) -> None:
        super().__init__(address)
        self._dropper = dropper

    async def call(self, method: Method[Any, Any], request: Any, timeout_s: float) -> Any:
        response = await super().call(method, request, timeout_s)
        dropper = self._dropper
        parts = zip(request.kinds, response.statuses, strict=True) if method.name == "batch" else ()
        applied = sum(kind == _WRITE and status == _OK for kind, status in parts)
        if not applied or dropper.random.random() >= dropper.share:
            return response
        dropper.calls += 1
        dropper.commands += applied
        raise CallFailed(Code.UNAVAILABLE, "the answer was cut off")


@dataclass
class Counter:
    """A key, with the outcomes of the increments that were sent to it."""

    key: bytes
    acknowledged: int = 0
    unknown: int = 0
    sums: list[int] = field(default_factory=list)
    """The values that the acknowledged increments returned."""


@dataclass
class IncrementWorkload:
    """Increments `counters` keys, with `callers` tasks for each, until `finish` is called."""

    client: AsyncClient
    counters: int = 32
    callers: int = 2
    timeout_s: float = 10.0
    prefix: bytes = b"count/"
    pause_s: float = 0.0
    """Each caller's pause between increments. It leaves CPU time for nodes that are starting."""
    refused: int = 0
    stop: asyncio.Event = field(default_factory=asyncio.Event)

    def __post_init__(self) -> None:
        self._counters = [Counter(self.prefix + b"%d" % n) for n in range(self.counters)]
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def acknowledged(self) -> int:
        """The total over all counters."""
        return sum(counter.acknowledged for counter in self._counters)

    @property
    def unknown(self) -> int:
        """The total over all counters."""
        return sum(counter.unknown for counter in self._counters)

    def start(self) -> None:
        """Starts the callers."""
        for counter in self._counters * self.callers:
            self._tasks.append(asyncio.create_task(self._count(counter)))

    async def wait_for_acks(self, count: int, within_s: float = 60.0) -> None:
        """Waits until `count` more increments are acknowledged."""
        target = self.acknowledged + count
        async with asyncio.timeout(within_s):
            while self.acknowledged < target:
                for task in self._tasks:
                    if task.done():
                        task.result()
                await asyncio.sleep(0.02)

    async def finish(self) -> None:
        """Stops the workload, and re-raises the error of a failed task."""
        self.stop.set()
        await asyncio.gather(*self._tasks)

    async def verify(self, reader: AsyncClient) -> int:
        """Checks all counters. Returns how many increments with an unknown outcome were applied."""
        applied = 0
        for counter in self._counters:
            value = int(await reader.get(counter.key, timeout_s=30.0) or b"0")
            assert counter.acknowledged <= value <= counter.acknowledged + counter.unknown, counter
            assert len(set(counter.sums)) == len(counter.sums), counter
            applied += value - counter.acknowledged
        return applied

    async def _count(self, counter: Counter) -> None:
        while not self.stop.is_set():
            await asyncio.sleep(self.pause_s)
            try:
                total = await self.client.increment(counter.key, timeout_s=self.timeout_s)
            except KVStoreError as problem:
                if problem.outcome is Outcome.UNKNOWN:
                    counter.unknown += 1
                else:
                    self.refused += 1
                    await asyncio.sleep(0.05)
                continue
            counter.acknowledged += 1
            counter.sums.append(total)
