"""Transactions of comparisons and operations whose keys lie in several partitions.

The client reads the keys that are compared, and chooses the branch. The transaction then takes
effect only if these keys are still as they were.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from random import Random
from typing import Any, Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.core import Core
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.many import for_each
from kvstore.client.dispatch.read_sections import Bound, ProvisionalReads, TtlReads
from kvstore.client.dispatch.sections import Section
from kvstore.client.txn.key_queue import Turn
from kvstore.client.txn.parts import Part, check_limits
from kvstore.client.txn.provisional import ProvisionalRevisions
from kvstore.client.txn.two_phase import TwoPhase, require_level
from kvstore.client.values import record_of
from kvstore.cluster.ids import PartitionId
from kvstore.codec.command import OperationKind
from kvstore.codec.record import Record, decode_record
from kvstore.codec.transaction import (
    Comparison,
    Operations,
    Relation,
    Subject,
    Transaction,
    number_operand,
)
from kvstore.errors import (
    ConditionFailed,
    CounterOverflow,
    Fenced,
    InvalidArgument,
    KVStoreError,
    NotANumber,
    TransactionConflict,
)
from kvstore.operations import Operation, TransactionResult
from kvstore.operations.transaction import results_by_place

ORDERED_FROM: Final = 3
"""After so many tries, partitions prepare one after the other."""
PAUSE_S: Final = 0.002
"""Before another try at least, about."""
PAUSE_S_MAX: Final = 0.25
REFUSALS: Final = (ConditionFailed, CounterOverflow, Fenced, InvalidArgument, NotANumber)
"""Of operations. They may have come of reads that do not fit together."""


async def transact(
    core: Core,
    prefix: bytes,
    transaction: Transaction,
    branches: tuple[Sequence[Operation], Sequence[Operation]],
    deadline_s: float,
    receipts: list[Receipt] | None,
) -> TransactionResult:
    """See AsyncClient.transaction; `branches` are what `transaction` has, as the caller gave it.
    `prefix` stands before all keys, and is not named."""
    dispatcher = (await core.begin(None))[0]
    require_level(dispatcher)
    turn, run, tries = Turn(core.lines), None, 0
    keys = dict.fromkeys(transaction.keys())
    try:
        while True:
            tries += 1
            if tries > 1 or turn.is_wanted(keys):
                await turn.take(keys, deadline_s)
            began_s = dispatcher.loop.time()
            wanted = dict.fromkeys(each.key for each in transaction.comparisons)
            found = await read_records(dispatcher, wanted, deadline_s)
            holds = all(each.holds_for(found[each.key]) for each in transaction.comparisons)
            branch = transaction.then if holds else transaction.otherwise
            parts, places = _parts_of(dispatcher, found, branch)
            if not parts:
                return TransactionResult(holds, [])
            check_limits(parts, dispatcher.routing.limits, len(prefix))
            run = TwoPhase(dispatcher, core.random, parts, deadline_s, core.endings, len(prefix))
            try:
                answers = await run.commit(in_order=tries > ORDERED_FROM, receipts=receipts)
            except REFUSALS:
                if await changed_key(dispatcher, found, deadline_s) is None:
                    raise
            except TransactionConflict:
                now_s = dispatcher.loop.time()
                if 2 * now_s - began_s >= deadline_s:
                    raise  # another try could end in the middle, and nobody would know how
            else:
                if _reads_own_write(branch):
                    await run.resolved()
                    for each in [each for each, last in run.last_revisions.items() if not last]:
                        run.last_revisions[each] = await _find_last_revision(
                            dispatcher, parts[each], answers[each].rest, deadline_s
                        )
                bodies = [
                    (places.get(each, []), answer.rest, run.last_revisions.get(each))
                    for each, answer in answers.items()
                ]
                return TransactionResult(holds, results_by_place(branches[not holds], bodies))
            if turn:  # another program was faster
                took_s = dispatcher.loop.time() - began_s
                await asyncio.sleep(pause_s(tries, took_s, core.random))
    finally:
        turn.end_after(None if run is None else run.is_free)


def _parts_of(
    dispatcher: Dispatcher, found: Mapping[bytes, Record | None], branch: Operations
) -> tuple[dict[PartitionId, Part], dict[PartitionId, list[int]]]:
    """The parts of a transaction that does `branch` while all is as it was `found`, and the places
    of their operations in it."""
    parts = parts_read(dispatcher, found)
    places: dict[PartitionId, list[int]] = {}
    for place, written in enumerate(zip(branch.kinds, branch.keys, branch.arguments, strict=True)):
        partition = dispatcher.partition_of(written[1])
        parts.setdefault(partition, Part()).add(*written)
        places.setdefault(partition, []).append(place)
    return parts, places


def _reads_own_write(branch: Operations) -> bool:
    """Whether a Get follows a write of the same key."""
    written: set[bytes] = set()
    for kind, key in zip(branch.kinds, branch.keys, strict=True):
        if kind != OperationKind.GET:
            written.add(key)
        elif key in written:
            return True
    return False


async def _find_last_revision(
    dispatcher: Dispatcher, part: Part, body: bytes, deadline_s: float
) -> int:
    """The revision of the last write of a committed part that a node has resolved, or 0 if no key
    proves it. `body` holds the provisional results of the prepare."""
    provisional = ProvisionalRevisions(part, body)
    try:
        heads = await _read(dispatcher, TtlReads, 0, provisional.records, deadline_s)
    except KVStoreError:
        return 0  # the transaction has committed, so its caller must get no error
    return provisional.last_revision(
        {key: decode_record(head) for key, (head, _receipt) in heads.items() if head is not None}
    )


def pause_s(tries: int, took_s: float, random: Random) -> float:
    """How long to wait after so many tries that others were faster than; the last one `took_s`.
    Those others take about as long, and the more there are, the more often that happens."""
    return random.uniform(0.5, 1.5) * min(max(took_s * tries / 2, PAUSE_S), PAUSE_S_MAX)


async def read_records(
    dispatcher: Dispatcher, keys: Iterable[bytes], deadline_s: float
) -> dict[bytes, Record | None]:
    """The records of `keys`, by key. Others may have changed them since: see ProvisionalReads."""
    answers = await _read(dispatcher, ProvisionalReads, None, keys, deadline_s)
    return {
        key: None if stored is None else record_of(key, stored)
        for key, (stored, _receipt) in answers.items()
    }


async def changed_key(
    dispatcher: Dispatcher,
    found: Mapping[bytes, Record | None],
    deadline_s: float,
    states: set[tuple[int, int]] | None = None,
) -> bytes | None:
    """A key that is not any more as it was `found`; None: there is none.

    `states` takes the partition and the revision of each state that was read.
    """
    answers = await _read(dispatcher, TtlReads, 0, found, deadline_s)
    for key, (stored, receipt) in answers.items():
        now = 0 if stored is None else decode_record(stored).mod_revision
        if now != revision_of(found[key]):
            return key
        if states is not None:
            states.add((receipt.partition, receipt.revision))
    return None


async def _read(
    dispatcher: Dispatcher,
    kind: type[Section],
    bound: Bound,
    keys: Iterable[bytes],
    deadline_s: float,
) -> dict[bytes, tuple[bytes | None, Receipt]]:
    """Reads `keys` in portions, so that the reads of other callers find room in the queue."""

    def ask(key: bytes, _argument: bytes) -> asyncio.Future[Any]:
        dispatcher._check_open()
        return dispatcher.ask(kind, dispatcher.partition_of(key), key, deadline_s, bound)

    answers = await for_each(dict.fromkeys(keys, b""), ask)
    for answer in answers.values():
        if isinstance(answer, KVStoreError):
            raise answer
    return answers


def parts_read(
    dispatcher: Dispatcher, found: Mapping[bytes, Record | None]
) -> dict[PartitionId, Part]:
    """The parts of a transaction that needs all keys to be as they were `found`."""
    parts: dict[PartitionId, Part] = {}
    for key, record in found.items():
        part = parts.setdefault(dispatcher.partition_of(key), Part())
        part.comparisons.append(unchanged(key, record))
    return parts


def unchanged(key: bytes, record: Record | None) -> Comparison:
    """Holds while `key` is as it was read."""
    operand = number_operand(revision_of(record))
    return Comparison(key, Subject.MOD_REVISION, Relation.EQUAL, operand)


def revision_of(record: Record | None) -> int:
    """That of the last write; 0: there is no such key."""
    return 0 if record is None else record.mod_revision
