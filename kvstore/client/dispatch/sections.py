"""Operations as columns: those of one kind on one partition that travel together.

A section is a set of parallel lists rather than a list of objects: adding an operation is a few
appends, and a whole section is encoded, answered and handed on without an object per operation.
The caller awaits its future and nothing else; a caller that is cancelled cancels that future, so a
future that is done is an operation that nobody waits for.

The class of a section is the kind of its operations: only those of one kind share calls.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from asyncio import Future
from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import accumulate, compress
from operator import not_
from typing import Any, ClassVar, Final, Self, TypeVar

from kvstore.client.consistency import Consistency, Receipt, hand_out
from kvstore.codec.byteslist import CodecError
from kvstore.codec.change import ChangeStatus, needs_clock
from kvstore.codec.command import (
    SIMPLE_KINDS,
    STEP_KINDS,
    TIMED_STEPS,
    OperationKind,
    RequestId,
    encode_command,
)
from kvstore.codec.results import Refusal, decode_results, is_large
from kvstore.codec.steps import StepStatus, decode_step_answer
from kvstore.codec.transaction import MAY_REPEAT, decode_transaction, why_repeat
from kvstore.codec.weight import count_that_fits
from kvstore.generated.kvstore.v1 import kv_pb2

T = TypeVar("T")

OPERATION_COST_BYTES: Final = 128
"""What an operation is counted for beside its key and argument. More than it takes on the wire, so
that bounds in bytes bound the wire too, and enough that they bound the number of operations."""

PAGE_BYTES_MAX: Final = 1 << 20
"""What a scan asks for in one page of one partition, at most."""

_STEP_FAILED: Final = bytes((StepStatus.FAILED,))
_BUSY: Final = bytes((ChangeStatus.BUSY,))
_done: Final[Callable[[Future[Any]], bool]] = Future.done


class Section(ABC):
    """Operations in the order in which they were asked for. Lists are parallel, or empty for all.

    Each future is resolved with what its class says.
    """

    wire: ClassVar[int]
    """The section kind."""
    timeout_s: ClassVar[float]
    """The client waits so long for an answer. All can be sent again, so that a node that hangs need
    not cost all of a caller's time."""
    is_single: ClassVar[bool] = False
    """A section is one operation: a page, or a read that may never be answered."""
    is_anywhere: ClassVar[bool] = False
    """Any replica may serve it. Nodes say soon whether they can, and there are others."""
    is_write: ClassVar[bool] = False
    """It becomes a log entry, and may only be sent again under its stamp."""
    level: ClassVar[Consistency] = Consistency.LINEARIZABLE

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.futures: list[Future[Any]] = []
        self.deadlines: list[float] = []
        """On the event loop's clock, in seconds."""
        self.bounds: list[int] = []
        """The bound of each caller: the least index, or the greatest age in milliseconds."""
        self.wants_receipt = False
        """A caller may want one."""
        self.receipt: Receipt | None = None
        """Of the answer, where that is wanted, before it is given to the callers."""

    def __len__(self) -> int:
        return len(self.futures)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {len(self)}>"

    @abstractmethod
    def body(self) -> bytes:
        """The section on the wire."""

    @abstractmethod
    def answer(self, result: bytes) -> Section | Refusal | None:
        """Gives each caller its part of `result`; raises CodecError, and then gives nothing.

        If the section was refused as a whole, it gives nothing either, and returns the refusal.
        Otherwise it returns the operations that the answer left out, to be asked for again.
        """

    @property
    def is_abandoned(self) -> bool:
        """Nobody waits for any of it."""
        return all(map(_done, self.futures))

    @property
    def doubt(self) -> str | None:
        """Why an earlier try may have changed something; None: none has."""
        return None

    def columns(self) -> tuple[list[Any], ...]:
        """The parallel lists."""
        return (self.keys, self.futures, self.deadlines, self.bounds)

    def cost_bytes(self) -> int:
        """What the section counts for in bounds; see OPERATION_COST_BYTES."""
        return sum(map(len, self.keys)) + OPERATION_COST_BYTES * len(self.futures)

    def first_cost_bytes(self) -> int:
        """What its first operation counts for; 0: it is empty."""
        return self._cost_of(0) if self.futures else 0

    def drop_done(self) -> int:
        """Drops operations that nobody waits for; says what they counted for."""
        if not any(map(_done, self.futures)):
            return 0
        before = self.cost_bytes()
        wanted = list(map(not_, map(_done, self.futures)))
        for column in self.columns():
            column[:] = compress(column, wanted)
        return before - self.cost_bytes()

    def put_before(self, newer: Section) -> None:
        """Appends the operations of `newer`, which is left as it is."""
        for mine, theirs in zip(self.columns(), newer.columns(), strict=True):
            mine.extend(theirs)
        self.wants_receipt |= newer.wants_receipt

    def count_that_fits(self, count_max: int) -> int:
        """Lowers `count_max` if a node would not take that many of the operations at once."""
        return count_max

    def split(self, cost_bytes_max: int, count_max: int) -> Self:
        """Cuts off as many first operations as keep the bounds, at least one, and gives them."""
        costs = accumulate(map(self._cost_of, range(min(len(self), count_max))))
        return self.split_off(max(1, bisect_right(list(costs), cost_bytes_max)))

    def split_off(self, count: int) -> Self:
        """Cuts off the first `count` operations, and gives them."""
        first = type(self)()
        first.wants_receipt = self.wants_receipt
        for mine, theirs in zip(self.columns(), first.columns(), strict=True):
            theirs.extend(mine[:count])
            del mine[:count]
        return first

    def without(self, done: Sequence[bool]) -> Self:
        """The others, as if they had not been sent; it stays as it is itself."""
        rest = type(self)()
        rest.wants_receipt = self.wants_receipt
        for mine, theirs in zip(self.columns(), rest.columns(), strict=True):
            theirs.extend(compress(mine, map(not_, done)))
        return rest

    def _cost_of(self, position: int) -> int:
        return len(self.keys[position]) + OPERATION_COST_BYTES

    def fail(self, error: Callable[[], Exception]) -> None:
        """Raises a new `error()` in every caller that still waits."""
        self.expire(math.inf, error)

    def expire(self, now_s: float, error: Callable[[], Exception]) -> float:
        """Raises `error()` in callers whose deadline is past; gives the earliest that is left."""
        earliest = math.inf
        for future, deadline in zip(self.futures, self.deadlines, strict=True):
            if future.done():
                continue
            if deadline <= now_s:
                future.set_exception(error())
            elif deadline < earliest:
                earliest = deadline
        return earliest


class WriteSection(Section):
    """Becomes one log entry; each caller gets its write's revision, 0 for a delete of nothing.

    Callers of changes and transactions get a pair: the revision, and the answer as it is encoded.

    It is *sealed* when it is sent for the first time (`Session`), and from then on stays as it is,
    whoever of its callers is done: whenever it is sent, it is the same command, byte for byte.
    """

    wire: ClassVar[int] = kv_pb2.SECTION_KIND_WRITE
    timeout_s: ClassVar[float] = 30.0
    is_write: ClassVar[bool] = True

    def __init__(self) -> None:
        super().__init__()
        self.codes: list[int] = []
        """Of OperationKind."""
        self.arguments: list[bytes] = []
        self.stamp: RequestId | None = None
        """None: not sealed."""
        self._body: bytes | None = None
        self.order = 0
        """Among those of its queue, by the first time that each was sent."""
        self.tries = 0
        """How often it was sent."""
        self.under_way = 0
        """How many of these have not ended yet."""
        self.lost: str | None = None
        """Why a try that has ended may have been applied; None: all that have were refused."""
        self.resent: str | None = None
        """Why it was to be sent again although another try was under way."""
        self.is_settled = False
        """Its callers were told, or are gone: it is not sent again."""
        self.knows_intents = False
        """The partition may say that a key is held; see codec/command.py."""
        self.was_held = False
        """A transaction held the key of an operation in it. It will soon be over."""
        self.has_large_result = False
        """The partition keeps a result for it that the client should release before it closes."""

    @property
    def doubt(self) -> str | None:
        """While it waits to be sent again: why it may have been applied; None: it was not."""
        return self.resent if self.lost is None and self.under_way else self.lost

    def unseal(self) -> None:
        """It was not applied under its stamp and never will be: it may change, and get another."""
        self.stamp = None
        self._body = None

    def body(self) -> bytes:
        """A command."""
        if self._body is not None:
            return self._body
        kinds = bytes(self.codes)
        # Most commands have simple operations only, and those need not be gone through.
        timed = bool(kinds.translate(None, SIMPLE_KINDS)) and any(
            map(_is_timed, self.codes, self.arguments)
        )
        body = encode_command(
            kinds,
            self.keys,
            self.arguments,
            self.stamp,
            timed=timed,
            knows_intents=self.knows_intents,
        )
        if self.stamp is not None:
            self._body = body
        return body

    def answer(self, result: bytes) -> Section | Refusal | None:
        """`result` holds write results, or says why there are none.

        Operations that were refused because those before them had used up what one command may
        rewrite or give back did nothing, and are handed on. The first one is never among them: each
        command gets further. So are those whose keys a transaction over several partitions held.
        """
        results = decode_results(result)
        if isinstance(results, Refusal):
            return results
        if self.is_settled:
            return None
        revisions, extras = results.revisions, results.extras
        if extras is None:
            settle(self.futures, revisions, self.receipt)
            return None
        self.has_large_result = is_large(result)
        if not len(revisions) == len(extras) == len(self.futures):
            raise CodecError(f"{len(extras)} results answer {len(self.futures)} operations")
        reasons = [
            None if extra is None else _why_repeat(self.codes[position], extra)
            for position, extra in enumerate(extras)
        ]
        if reasons[0] is ChangeStatus.BUSY:
            reasons[0] = None
        done = [reason is None for reason in reasons]
        answers = [
            revision if extra is None else (revision, extra)
            for revision, extra in zip(revisions, extras, strict=True)
        ]
        settle(list(compress(self.futures, done)), list(compress(answers, done)), self.receipt)
        if all(done):
            return None
        rest = self.without(done)
        rest.was_held = ChangeStatus.HELD in reasons
        return rest

    def columns(self) -> tuple[list[Any], ...]:
        """The parallel lists."""
        return (self.keys, self.futures, self.deadlines, self.codes, self.arguments)

    def cost_bytes(self) -> int:
        """Keys and values, and a constant for each operation."""
        return super().cost_bytes() + sum(map(len, self.arguments))

    def count_that_fits(self, count_max: int) -> int:
        """The parts of transactions count toward the limit of a command."""
        if len(self.codes) == 1:
            return count_max
        return count_that_fits(bytes(self.codes[:count_max]), self.arguments[:count_max])

    def _cost_of(self, position: int) -> int:
        return super()._cost_of(position) + len(self.arguments[position])


class LateSection(WriteSection):
    """Writes that nobody waits for. They travel by themselves, so that no other waits for them."""


def _why_repeat(code: int, extra: bytes) -> ChangeStatus | None:
    """See `why_repeat`. A step is repeated only if other operations had left it no room."""
    if code not in STEP_KINDS:
        return why_repeat(code, extra) if extra[:1] in MAY_REPEAT else None
    is_busy = extra[:1] == _STEP_FAILED and decode_step_answer(extra).rest[:1] == _BUSY
    return ChangeStatus.BUSY if is_busy else None


def _is_timed(code: int, argument: bytes) -> bool:
    if code == OperationKind.CHANGE:
        return needs_clock(argument)
    if code == OperationKind.TRANSACTION:
        return decode_transaction(argument).is_timed
    return code in TIMED_STEPS


def settle(futures: list[Future[T]], results: Iterable[T], receipt: Receipt | None = None) -> None:
    """Gives each caller that still waits its result, and before it the receipt, if it wants one.

    Raises CodecError where results and callers do not match, and then gives nothing.
    """
    given = list(results)
    if len(given) != len(futures):
        raise CodecError(f"{len(given)} results answer {len(futures)} operations")
    if receipt is not None:
        hand_out(futures, receipt)
    for place, future in enumerate(futures):
        if not future.done():
            future.set_result(given[place])
