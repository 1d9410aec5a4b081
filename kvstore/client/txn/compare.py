"""Compare-then-write transactions whose keys span partitions.

The client reads the compared keys and chooses the branch. The transaction then commits only if
these keys are still unchanged.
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
"""After this many attempts, partitions prepare one at a time."""
PAUSE_S: Final = 0.002
"""The minimum backoff before a retry, before jitter."""
PAUSE_S_MAX: Final = 0.25
REFUSALS: Final = (ConditionFailed, CounterOverflow, Fenced, InvalidArgument, NotANumber)
"""The errors of rejected operations, which inconsistent reads may have caused."""


async def transact(
    core: Core,
    prefix: bytes,
    transaction: Transaction,
    branches: tuple[Sequence[Operation], Sequence[Operation]],
    deadline_s: float,
    receipts: list[Receipt] | None,
) -> TransactionResult:
    """Implements `AsyncClient.transaction` across partitions, and retries on conflicts.

    `branches` are the caller's original operations, which `transaction` encodes. All keys begin
    with `prefix`, which errors omit.
    """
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
                    raise  # another attempt could time out with an unknown outcome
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
            if turn:  # the conflict was with another client
                took_s = dispatcher.loop.time() - began_s
                await asyncio.sleep(pause_s(tries, took_s, core.random))
    finally:
        turn.end_after(None if run is None else run.is_free)


def _parts_of(
    dispatcher: Dispatcher, found: Mapping[bytes, Record | None], branch: Operations
) -> tuple[dict[PartitionId, Part], dict[PartitionId, list[int]]]:
    """Splits the operations of `branch` into one transaction part for each partition.

    The parts require that the `found` records are unchanged. Returns the parts, and the positions
    of each part's operations in `branch`.
    """
    parts = parts_read(dispatcher, found)
    places: dict[PartitionId, list[int]] = {}
    for place, written in enumerate(zip(branch.kinds, branch.keys, branch.arguments, strict=True)):
        partition = dispatcher.partition_of(written[1])
        parts.setdefault(partition, Part()).add(*written)
        places.setdefault(partition, []).append(place)
    return parts, places


def _reads_own_write(branch: Operations) -> bool:
    """Returns whether a Get follows a write of the same key."""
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
    """Finds the revision of a transaction's last write in one partition, by rereading keys.

    This is needed if a node, and not this client, completed the commit there. `body` holds the
    provisional results of the prepare. Returns 0 if no key reveals the revision.
    """
    provisional = ProvisionalRevisions(part, body)
    try:
        heads = await _read(dispatcher, TtlReads, 0, provisional.records, deadline_s)
    except KVStoreError:
        return 0  # the transaction has committed, so its caller must get no error
    return provisional.last_revision(
        {key: decode_record(head) for key, (head, _receipt) in heads.items() if head is not None}
    )


def pause_s(tries: int, took_s: float, random: Random) -> float:
    """Returns the backoff after `tries` conflicts, where the last attempt took `took_s`.

    Competing transactions take about as long, and more conflicts suggest more competitors.
    """
    return random.uniform(0.5, 1.5) * min(max(took_s * tries / 2, PAUSE_S), PAUSE_S_MAX)


async def read_records(
    dispatcher: Dispatcher, keys: Iterable[bytes], deadline_s: float
) -> dict[bytes, Record | None]:
    """Reads the records of `keys`. They may be outdated, so the commit must validate them."""
    answers = await _read(dispatcher, ProvisionalReads, None, keys, deadline_s)
    return {
        key: None if stored is None else record_of(key, stored)
        for key, (stored, _receipt) in answers.items()
    }


async def read_ttl_ms(dispatcher: Dispatcher, key: bytes, deadline_s: float) -> int:
    """Returns the remaining TTL in ms of a key that the transaction has read with a TTL.

    The result is at least 1, even if the key has since been deleted or lost its TTL.
    """
    head, _receipt = (await _read(dispatcher, TtlReads, 0, [key], deadline_s))[key]
    return max(1, 0 if head is None else decode_record(head).expiry_ms)


async def changed_key(
    dispatcher: Dispatcher,
    found: Mapping[bytes, Record | None],
    deadline_s: float,
    states: set[tuple[int, int]] | None = None,
) -> bytes | None:
    """Rereads the keys of `found`, and returns one that has changed since, or None.

    Adds to `states` the partition and revision at which each unchanged key was reread.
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
    """Reads `keys` in chunks, to leave space in the queue for the reads of other callers."""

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
    """Returns per-partition comparisons that require all `found` records to be unchanged."""
    parts: dict[PartitionId, Part] = {}
    for key, record in found.items():
        part = parts.setdefault(dispatcher.partition_of(key), Part())
        part.comparisons.append(unchanged(key, record))
    return parts


def unchanged(key: bytes, record: Record | None) -> Comparison:
    """Returns a comparison that holds while `key` is unchanged since `record` was read."""
    operand = number_operand(revision_of(record))
    return Comparison(key, Subject.MOD_REVISION, Relation.EQUAL, operand)


def revision_of(record: Record | None) -> int:
    """Returns the revision of the last write to a key, or 0 if the key is absent."""
    return 0 if record is None else record.mod_revision
