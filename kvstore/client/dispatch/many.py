"""Reads and writes of many keys, queued in one pass without a task per key.

Unchecked arguments are typed Any. Otherwise compiled code would reject a wrong type before the
checks could.
"""

from __future__ import annotations

from asyncio import CancelledError, Future, ensure_future
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Any, Final

from kvstore.client.consistency import Receipt, checked_receipts
from kvstore.client.dispatch.core import Core
from kvstore.client.dispatch.key_calls import ReadCache
from kvstore.client.dispatch.levels import require_versioned_rules
from kvstore.client.dispatch.outbox import OUTBOX_BYTES_MAX
from kvstore.client.dispatch.read_sections import ReceiptReads, kind_of_reads
from kvstore.client.dispatch.sections import OPERATION_COST_BYTES
from kvstore.codec.change import Action, Mutation
from kvstore.codec.command import OperationKind
from kvstore.errors import BatchFailed, InvalidArgument, KVStoreError, Outcome
from kvstore.operations import Put
from kvstore.operations.arguments import as_bytes, checked_flag, checked_ttl_ms
from kvstore.operations.operation import encoded, result_of

AT_ONCE_BYTES: Final = OUTBOX_BYTES_MAX // 8
"""The most bytes of keys and values that one call queues at a time, to leave room for others."""

_PUT: Final = int(OperationKind.PUT)
_DELETE: Final = int(OperationKind.DELETE)


async def get_each(
    core: Core,
    near_cache: ReadCache | None,
    prefix: bytes,
    keys: Any,
    consistency: Any,
    receipts: Any,
    timeout_s: Any,
) -> dict[bytes, bytes]:
    """Implements `AsyncClient.get_many`: returns the stored records of the `keys` that exist.

    `prefix` is added to each key, and stripped from the result.
    """
    kind, bound = kind_of_reads(consistency)
    receipts = checked_receipts(receipts)
    is_plain = kind is ReceiptReads and receipts is None
    wanted = _full_keys(prefix, keys)
    dispatcher, deadline_s = await core.begin(timeout_s)
    for key in wanted:
        dispatcher.routing.limits.check_key(key)
    near = None if is_plain or receipts is not None else near_cache
    records: dict[bytes, Any] = {} if near is None else await near.records(wanted, consistency)

    def ask(key: bytes, _argument: bytes) -> Future[Any]:
        if is_plain:
            return dispatcher.read(key, deadline_s)
        asked = dispatcher.ask(kind, dispatcher.partition_of(key), key, deadline_s, bound)
        return asked if near is None else ensure_future(near.read(key, asked))

    given: dict[Receipt, None] = {}
    unknown = {key: b"" for key in wanted if key not in records}
    for key, answer in (await for_each(unknown, ask)).items():
        if isinstance(answer, KVStoreError):
            raise answer
        records[key] = answer
        if not is_plain:
            records[key], receipt = answer
            given[receipt] = None
    if receipts is not None:
        receipts.extend(given)
    found = {key[len(prefix) :]: records[key] for key in wanted}
    return {key: record for key, record in found.items() if record is not None}


def _full_keys(prefix: bytes, keys: Any) -> dict[bytes, bytes]:
    """Prepends `prefix` to `keys`. Returns a dict that maps each to an empty operation argument."""
    if isinstance(keys, bytes | str) or not isinstance(keys, Iterable):
        raise InvalidArgument(f"keys must be a list or another iterable, not {type(keys).__name__}")
    return dict.fromkeys([prefix + as_bytes("key", key) for key in keys], b"")


async def delete_each(core: Core, prefix: bytes, keys: Any, receipts: Any, timeout_s: Any) -> int:
    """Implements `AsyncClient.delete_many`: returns how many keys existed, or raises
    BatchFailed."""
    wanted = _full_keys(prefix, keys)
    receipts = checked_receipts(receipts)
    dispatcher, deadline_s = await core.begin(timeout_s)
    for key in wanted:
        dispatcher.routing.limits.check_key(key)

    def ask(key: bytes, argument: bytes) -> Future[Any]:
        return dispatcher.write(_DELETE, key, argument, deadline_s, receipts)

    answers = await for_each(wanted, ask)
    revisions = _revisions({key[len(prefix) :]: answer for key, answer in answers.items()})
    return sum([revision != 0 for revision in revisions.values()])


async def put_each(
    core: Core, prefix: bytes, items: Any, ttl: Any, keep_ttl: Any, receipts: Any, timeout_s: Any
) -> dict[bytes, int]:
    """Implements `AsyncClient.put_many`: returns each key's revision, or raises BatchFailed."""
    if not isinstance(items, Mapping):
        raise InvalidArgument(f"items must be a mapping, not {type(items).__name__}")
    pairs = {
        prefix + as_bytes("key", key): as_bytes("value", value) for key, value in items.items()
    }
    if len(pairs) != len(items):
        raise InvalidArgument("a key appears in items twice, as bytes and as str")
    ttl_ms, keeps_ttl = checked_ttl_ms(ttl), checked_flag("keep_ttl", keep_ttl)
    is_plain = ttl_ms is None and not keeps_ttl
    receipts = checked_receipts(receipts)
    dispatcher, deadline_s = await core.begin(timeout_s)
    limits = dispatcher.routing.limits
    for key, value in pairs.items():
        limits.check_key(key)
        limits.check_value(value)
    if keeps_ttl:
        await require_versioned_rules(dispatcher, deadline_s, "keep_ttl")

    def ask(key: bytes, value: bytes) -> Future[Any]:
        if is_plain:
            return dispatcher.write(_PUT, key, value, deadline_s, receipts)
        change = Mutation(Action.PUT, value, ttl_ms=ttl_ms, keeps_ttl=keeps_ttl)
        kind, argument = encoded(key, change, limits)
        return dispatcher.write(kind, key, argument, deadline_s, receipts)

    outcomes: dict[bytes, Any] = {}
    for full, answer in (await for_each(pairs, ask)).items():
        key = full[len(prefix) :]
        outcomes[key] = answer if is_plain else _settled(key, answer)
    return _revisions(outcomes)


def _revisions(outcomes: dict[bytes, Any]) -> dict[bytes, int]:
    """Returns the revision of each key's write. Raises BatchFailed if any outcome is an error."""
    done: dict[bytes, int] = {}
    failed: dict[bytes, KVStoreError] = {}
    for key, outcome in outcomes.items():
        if isinstance(outcome, KVStoreError):
            failed[key] = outcome
        else:
            done[key] = outcome
    if not failed:
        return done
    unknown = sum(each.outcome is Outcome.UNKNOWN for each in failed.values())
    key, first = next(iter(failed.items()))
    raise BatchFailed(
        f"{len(done)} keys were written, {len(failed) - unknown} were not and {unknown} may have "
        f"been; the first of these, {key!r}: {first}",
        done,
        failed,
    ) from first


def _settled(key: bytes, answer: Any) -> int | KVStoreError:
    """Returns the revision of a put with a TTL, or the error if the put failed or was refused."""
    if isinstance(answer, KVStoreError):
        return answer
    try:
        result_of(Put(key, b""), *answer)
    except KVStoreError as problem:
        return problem
    return int(answer[0])


async def for_each(
    pairs: dict[bytes, bytes], ask: Callable[[bytes, bytes], Future[Any]]
) -> dict[bytes, Any]:
    """Calls `submit` for each key and its argument, and waits for the futures that it returns.

    About QUEUED_BYTES_MAX are pending at a time. Returns each key's outcome, in order: a result or
    a KVStoreError.
    """
    outcomes: dict[bytes, Any] = {}
    refused: KVStoreError | None = None
    while len(outcomes) < len(pairs) and refused is None:
        asked: dict[bytes, Future[Any]] = {}
        room = AT_ONCE_BYTES
        for key, argument in islice(pairs.items(), len(outcomes), None):
            if room <= 0:
                break
            room -= len(key) + len(argument) + OPERATION_COST_BYTES
            try:
                asked[key] = ask(key, argument)
            except KVStoreError as problem:
                # Other callers have filled the queue, so the remaining keys would fail too.
                refused = problem
                break
        await _collect(asked, outcomes)
    return outcomes if refused is None else dict.fromkeys(pairs, refused) | outcomes


async def _collect(asked: dict[bytes, Future[Any]], outcomes: dict[bytes, Any]) -> None:
    """Waits for each `pending` future, and adds its result or KVStoreError to `outcomes`.

    One response settles many futures, so this wakes about once for each node. `asyncio.gather`
    would cost a callback of the event loop for every key.
    """
    try:
        for key, future in asked.items():
            try:
                outcomes[key] = await future
            except KVStoreError as problem:
                outcomes[key] = problem
    except (Exception, CancelledError):
        for future in asked.values():
            future.cancel()  # also keeps asyncio from logging an error that nobody has read
        raise
