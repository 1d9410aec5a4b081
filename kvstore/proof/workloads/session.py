"""Sessions: workload clients that record every request and response in a history.

A session works with any clock: that of a real machine, or the virtual time of a simulation.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from itertools import count
from random import Random
from typing import Any, Final

from kvstore.client import AsyncClient, Consistency, Receipt, Stale
from kvstore.client.consistency import Level
from kvstore.codec.record import Record
from kvstore.errors import ConditionFailed, InvalidArgument, KVStoreError, Outcome
from kvstore.proof.judge.call import Call
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.operation import READS, Ending, Kind, Operation, Step
from kvstore.proof.judge.operation import Receipt as Told
from kvstore.proof.judge.stream import Stream

_AGE_ROUNDING_S: Final = 0.001
"""Ages are in whole milliseconds, rounded up."""
_LEVELS: Final[tuple[tuple[Level | None, int], ...]] = (
    (None, 50),
    (Consistency.LINEARIZABLE, 15),
    (Consistency.SESSION, 25),
    (Stale(0.1), 3),
    (Stale(1.0), 4),
    (Stale(10.0), 3),
)


def draw_level(random: Random) -> Level | None:
    """Draws a consistency level, mostly linearizable.

    None means a plain `get`, which does not report the state that served it.
    """
    (level,) = random.choices([each for each, _share in _LEVELS], [share for _, share in _LEVELS])
    return level


@dataclass(slots=True)
class Answer:
    """What one operation returned, for the history. It stays empty for a plain success."""

    output: bytes | None = None
    outputs: tuple[bytes, ...] | None = None
    applied: bool | None = None
    receipt: Receipt | None = None
    stream: Stream | None = None


class Journal(ABC):
    """Records the start and end of client operations, with unique timestamps from one clock."""

    def __init__(self, clock_ns: Callable[[], int]) -> None:
        self._clock_ns = clock_ns
        self._last_ns = 0

    def now_ns(self) -> int:
        """Returns the current time, strictly increasing so that events keep their order."""
        self._last_ns = max(self._last_ns + 1, self._clock_ns())
        return self._last_ns

    @abstractmethod
    def begin(self, operation: Operation, ttl_s: float | None) -> None:
        """Records the start of an operation, whose outcome is unknown until it ends.

        `ttl_s` is the TTL that the operation sets, if any.
        """

    @abstractmethod
    def end(self, operation: Operation, answer: Answer, error: str | None) -> None:
        """Records the end of an operation. `error` names the exception that it raised, if any."""


class Session:
    """A workload's client, which makes one request at a time and records each in the history.

    Several sessions may share one AsyncClient.
    """

    def __init__(
        self,
        number: int,
        client: AsyncClient,
        journal: Journal,
        open_client: Callable[[], AsyncClient],
        hang: Callable[[float], Awaitable[None]] | None = None,
    ) -> None:
        """`pause_process` suspends the whole process for some seconds, where that is possible."""
        self.number: Final = number
        """The client's number in the history."""
        self.client: Final = client
        self.journal: Final = journal
        self._open_client = open_client
        self._hang = hang
        self._values = count(1)

    def new_value(self) -> bytes:
        """Returns a value that is unique across all clients."""
        return b"%d.%d" % (self.number, next(self._values))

    @asynccontextmanager
    async def elsewhere(self, number: int | None = None) -> AsyncIterator[Session]:
        """Yields a session on a fresh AsyncClient.

        It counts as the same client in the history, unless it is given its own `number`.
        """
        async with self._open_client() as client:
            other = Session(number or self.number, client, self.journal, self._open_client)
            other._values = self._values
            yield other

    async def hang(self, seconds: float) -> bool:
        """Pauses the whole process, as if it were swapped out. Returns False if unsupported."""
        if self._hang is None:
            return False
        await self._hang(seconds)
        return True

    @contextmanager
    def asking(
        self,
        op: Kind,
        key: bytes,
        value: bytes | None = None,
        *,
        expected: bytes | None = None,
        ttl_s: float | None = None,
        steps: Sequence[Step] | None = None,
        call: Call | None = None,
    ) -> Iterator[Answer]:
        """Records the operation that the block performs. The block fills in the yielded result.

        A failed condition is the normal response to a `cas`. Other store errors propagate, and mean
        that the operation failed or has an unknown outcome. The block adds the `steps` of a `txn`
        as it goes, and fills in the `call` of a `mixed` operation.
        """
        answer, began_ns = Answer(), self.journal.now_ns()
        operation = Operation(
            *(self.number, op, key, began_ns, Ending.UNKNOWN),
            input=value,
            expected=expected,
            steps=steps,
            call=call,
        )
        self.journal.begin(operation, ttl_s)
        try:
            yield answer
            if op is Kind.CAS and answer.applied is None:
                answer.applied = True
        except ConditionFailed:
            if op is not Kind.CAS:
                raise
            answer.applied = False
        except InvalidArgument as problem:
            raise Violation("the load breaks no rule", repr(problem)) from problem
        except KVStoreError as problem:
            if problem.outcome is Outcome.DEFINITE:
                operation.outcome, operation.returned_ns = Ending.FAIL, self.journal.now_ns()
            self.journal.end(operation, Answer(), type(problem).__name__)
            raise
        except asyncio.CancelledError:
            self.journal.end(operation, Answer(), "Cancelled")
            raise
        operation.outcome, operation.returned_ns = Ending.OK, self.journal.now_ns()
        _fill_in(operation, answer)
        self.journal.end(operation, answer, None)

    async def get(self, key: bytes, level: Level | None = None) -> bytes | None:
        """Reads a key with the client's `get` or, if `level` is given, with `read`."""
        if level is not None:
            record = await self.record(key, level)
            return None if record is None else record.value
        with self.asking(Kind.GET, key) as answer:
            answer.output = await self.client.get(key)
        return answer.output

    async def record(self, key: bytes, level: Level = Consistency.LINEARIZABLE) -> Record | None:
        """Reads a key with its revision, and records the read in the history.

        Raises Violation if a stale read is older than `level` allows.
        """
        with self.asking(Kind.GET, key) as answer:
            found = await self.client.read(key, consistency=level)
            answer.output, answer.receipt = found.value, found.receipt
        age_s = found.receipt.age_s
        if isinstance(level, Stale) and (
            age_s is None or age_s > level.max_staleness_s + _AGE_ROUNDING_S
        ):
            detail = f"a stale read is {age_s} s old; {level.max_staleness_s} s is the limit"
            raise Violation("levels of reads", detail)
        return found.record

    async def put(self, key: bytes, value: bytes, **conditions: Any) -> Receipt | None:
        """Puts a key, and returns a `Receipt` that has exactly the revision of that write.

        The receipt from AsyncClient has the partition's revision at the time of the response
        instead. That may include later writes by others, which a session read need not see.
        """
        receipts: list[Receipt] = []
        revision = await self.client.put(key, value, receipts=receipts, **conditions)
        return replace(receipts[-1], revision=revision) if receipts else None


def _fill_in(operation: Operation, answer: Answer) -> None:
    operation.output, operation.outputs = answer.output, answer.outputs
    operation.stream, operation.applied, receipt = answer.stream, answer.applied, answer.receipt
    if receipt is not None:
        level = receipt.level.value if operation.op in READS else None
        operation.node, operation.partition = receipt.node, receipt.partition
        operation.receipt = Told(receipt.revision, receipt.term, level)
    operation.check()
