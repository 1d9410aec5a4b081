"""Sessions: workload clients that record every request and response in a history.

A session works with any clock: that of a real machine, or the virtual time of a simulation.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from itertools import count
from random import Random
from typing import Any, Final

from kvstore import AsyncClient, Consistency, Receipt, Stale
from kvstore.client.consistency import Level
from kvstore.codec.record import Record
from kvstore.errors import ConditionFailed, InvalidArgument, KVStoreError, Outcome
from kvstore.proof.judge.call import MixedCall
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.judgement import Guarantee
from kvstore.proof.judge.operation import READ_KINDS, Operation, OpKind, OpOutcome, TxnStep
from kvstore.proof.judge.operation import RecordedReceipt as Told
from kvstore.proof.judge.stream import RecordedStream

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


def draw_consistency(random: Random) -> Level | None:
    """Draws a consistency level, mostly linearizable.

    None means a plain `get`, which does not report the state that served it.
    """
    (level,) = random.choices([each for each, _share in _LEVELS], [share for _, share in _LEVELS])
    return level


@dataclass(slots=True)
class RecordedResult:
    """What one operation returned, for the history. It stays empty for a plain success."""

    output: bytes | None = None
    outputs: tuple[bytes, ...] | None = None
    applied: bool | None = None
    receipt: Receipt | None = None
    stream: RecordedStream | None = None


class OperationJournal(ABC):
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
    def end(self, operation: Operation, result: RecordedResult, error: str | None) -> None:
        """Records the end of an operation. `error` names the exception that it raised, if any."""

    def count_check(self, guarantee: Guarantee, operations: int) -> None:  # noqa: B027 - for reports
        """Records that a workload has checked `guarantee` on one object, by these `operations`."""

    def miss_check(self, guarantee: Guarantee, began_ns: int) -> None:  # noqa: B027 - for reports
        """Records that, since `began_ns`, the cluster was too slow for a check of `guarantee`."""


class WorkloadSession:
    """A workload's client, which makes one request at a time and records each in the history.

    Several sessions may share one AsyncClient.
    """

    def __init__(
        self,
        number: int,
        client: AsyncClient,
        journal: OperationJournal,
        open_client: Callable[[], AsyncClient],
        pause_process: Callable[[float], Awaitable[None]] | None = None,
    ) -> None:
        """`pause_process` suspends the whole process for some seconds, where that is possible."""
        self.number: Final = number
        """The client's number in the history."""
        self.client: Final = client
        self.journal: Final = journal
        self._open_client = open_client
        self._pause_process = pause_process
        self._values = count(1)

    def new_value(self) -> bytes:
        """Returns a value that is unique across all clients."""
        return b"%d.%d" % (self.number, next(self._values))

    @asynccontextmanager
    async def on_new_client(self, number: int | None = None) -> AsyncIterator[WorkloadSession]:
        """Yields a session on a fresh AsyncClient.

        It counts as the same client in the history, unless it is given its own `number`.
        """
        async with self._open_client() as client:
            other = WorkloadSession(number or self.number, client, self.journal, self._open_client)
            other._values = self._values
            yield other

    async def pause_process(self, seconds: float) -> bool:
        """Pauses the whole process, as if it were swapped out. Returns False if unsupported."""
        if self._pause_process is None:
            return False
        await self._pause_process(seconds)
        return True

    @contextmanager
    def recording(
        self,
        op: OpKind,
        key: bytes,
        value: bytes | None = None,
        *,
        expected: bytes | None = None,
        ttl_s: float | None = None,
        steps: Sequence[TxnStep] | None = None,
        call: MixedCall | None = None,
    ) -> Iterator[RecordedResult]:
        """Records the operation that the `with` block performs.

        The block fills in the yielded result. For a `txn` operation, the block also adds to
        `steps` as it goes. For a `mixed` operation, it fills in `call`.

        For a `cas`, ConditionFailed is recorded as a normal response. Other kvstore errors
        propagate, and the operation is recorded as failed or as having an unknown outcome.
        """
        result, began_ns = RecordedResult(), self.journal.now_ns()
        operation = Operation(
            *(self.number, op, key, began_ns, OpOutcome.UNKNOWN),
            input=value,
            expected=expected,
            steps=steps,
            call=call,
        )
        self.journal.begin(operation, ttl_s)
        try:
            yield result
            if op is OpKind.CAS and result.applied is None:
                result.applied = True
        except ConditionFailed:
            if op is not OpKind.CAS:
                raise
            result.applied = False
        except InvalidArgument as problem:
            raise Violation("the load breaks no rule", repr(problem)) from problem
        except KVStoreError as problem:
            if problem.outcome is Outcome.DEFINITE:
                operation.outcome, operation.returned_ns = OpOutcome.FAIL, self.journal.now_ns()
            self.journal.end(operation, RecordedResult(), type(problem).__name__)
            raise
        except asyncio.CancelledError:
            self.journal.end(operation, RecordedResult(), "Cancelled")
            raise
        operation.outcome, operation.returned_ns = OpOutcome.OK, self.journal.now_ns()
        _copy_result(operation, result)
        self.journal.end(operation, result, None)

    async def get(self, key: bytes, level: Level | None = None) -> bytes | None:
        """Reads a key with the client's `get` or, if `level` is given, with `read`."""
        if level is not None:
            record = await self.get_record(key, level)
            return None if record is None else record.value
        with self.recording(OpKind.GET, key) as result:
            result.output = await self.client.get(key)
        return result.output

    async def get_record(
        self, key: bytes, level: Level = Consistency.LINEARIZABLE
    ) -> Record | None:
        """Reads a key with its revision, and records the read in the history.

        Raises Violation if a stale read is older than `level` allows.
        """
        with self.recording(OpKind.GET, key) as result:
            found = await self.client.read(key, consistency=level)
            result.output, result.receipt = found.value, found.receipt
        age_s = found.receipt.age_s
        if isinstance(level, Stale) and (
            age_s is None or age_s > level.max_staleness_s + _AGE_ROUNDING_S
        ):
            detail = f"a stale read is {age_s} s old; {level.max_staleness_s} s is the limit"
            raise Violation("levels of reads", detail)
        return found.record

    async def put(self, key: bytes, value: bytes, **conditions: Any) -> Receipt | None:
        """Puts a key, and returns a `Receipt` that has exactly the revision of that write.

        AsyncClient's own receipt has the partition's revision at the time of the response. That
        revision may include later writes by other clients, which a session read need not see.
        """
        receipts: list[Receipt] = []
        revision = await self.client.put(key, value, receipts=receipts, **conditions)
        return replace(receipts[-1], revision=revision) if receipts else None


def _copy_result(operation: Operation, result: RecordedResult) -> None:
    operation.output, operation.outputs = result.output, result.outputs
    operation.stream, operation.applied, receipt = result.stream, result.applied, result.receipt
    if receipt is not None:
        level = receipt.level.value if operation.op in READ_KINDS else None
        operation.node, operation.partition = receipt.node, receipt.partition
        operation.receipt = Told(receipt.revision, receipt.term, level)
    operation.check()
