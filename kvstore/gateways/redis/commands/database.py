"""The commands on a database as a whole: listing, counting and deleting its keys.

They scan the cluster outside the transaction, and merge in what the transaction has written.
"""

import asyncio
import random
from math import inf
from typing import Final

from kvstore import KVStoreError, Outcome, OutcomeUnknown, Unavailable
from kvstore.client import gateway_hooks
from kvstore.client.gateway_hooks import KeySearch, search_keys
from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.cursors import parse_cursor
from kvstore.gateways.redis.core.glob import compile_glob, literal_prefix
from kvstore.gateways.redis.core.layout import unpack_value
from kvstore.gateways.redis.core.numbers import parse_database, parse_int
from kvstore.gateways.redis.core.replies import OK, LimitExceeded, RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.channels import GATEWAY_STATE

group: Final = CommandGroup[RedisTransaction]("database")

KEYS_MAX: Final = 1_000_000
"""The most keys that KEYS may return."""
_PAGE_KEYS_MIN: Final = 100
"""Each page of SCAN costs a write for its cursor, so pages are not smaller than this."""
_PAGE_KEYS_MAX: Final = 10_000
_SEARCH_S: Final = 0.05
"""How long a SCAN looks for further matches, before it returns a shorter page."""
_SAMPLE_KEYS: Final = 100
_FLUSH_RETRY_S: Final = 0.2
_READS: Final = CommandFlag.READONLY | CommandFlag.ALONE
_NOT_ATOMIC: Final = (
    "Not atomic: may or may not see the keys that others write meanwhile. Scripts and MULTIs that "
    "both list and write the keys of a database take turns, unless the disks are full."
)


async def _take_turn(txn: RedisTransaction) -> None:
    """Makes the scripts and MULTIs that both list keys and write conflict with each other.

    A transaction cannot check that a range has gained no key, so they all change one key instead.
    """
    key = txn.store.layout.private_channel(txn.database, GATEWAY_STATE + b"turn")
    if not txn.may_block and txn.store.rights.may_read(key) and txn.store.rights.may_write(key):
        await txn.buffer.read(key)
        txn.buffer.turns[key] = None


async def _scan_page(
    txn: RedisTransaction, limit: int, glob: bytes = b"*", first: bytes = b"", search_s: float = inf
) -> tuple[list[bytes], bytes | None]:
    """Returns about `limit` names that match `glob`, starting at `first`, and the name after them.

    The page ends early once the nodes have searched for `search_s`.
    """
    await _take_turn(txn)
    layout, prefix = txn.store.layout, literal_prefix(glob)
    stored_prefix, end = txn.stored_key(prefix), layout.key_range(txn.database)[1]
    start = max(stored_prefix, layout.key(txn.database, first))
    if not start.startswith(stored_prefix):  # the cursor comes from a SCAN with another pattern
        return [], None
    pattern = layout.stored_pattern(txn.database, glob)
    search = KeySearch(stored_prefix, start, None if prefix else end, pattern, limit, search_s)
    keys, following = await search_keys(txn.store.client, search)
    present = set(keys)
    for key, write in txn.buffer.writes.items():
        if write.value is None:
            present.discard(key)
        elif start <= key < (following or end) and key.startswith(stored_prefix):
            present.add(key)
    names = [layout.name(txn.database, key) for key in sorted(present)]
    names = list(filter(compile_glob(glob), names))
    return names, None if following is None else layout.name(txn.database, following)


async def _matching_keys(txn: RedisTransaction, pattern: bytes) -> list[bytes]:
    found: list[bytes] = []
    first: bytes | None = b""
    while first is not None:
        names, first = await _scan_page(txn, _PAGE_KEYS_MAX, pattern, first)
        found += names
        if len(found) > KEYS_MAX:
            raise LimitExceeded(f"ERR more than {KEYS_MAX} keys match; use SCAN")
    return found


@group.command("KEYS", 2, _READS, NO_KEYS, _NOT_ATOMIC)
async def _keys(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _matching_keys(txn, arguments[0])


@group.command(
    "SCAN",
    -2,
    _READS,
    NO_KEYS,
    f"A page covers at least {_PAGE_KEYS_MIN} keys, in byte order. A cursor is valid for an hour.",
)
async def _scan(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    cursor, words = parse_cursor(arguments[0]), arguments[1:]
    pattern, count, kind = b"*", 1, None
    for index in range(0, len(words), 2):
        match [words[index].upper(), *words[index + 1 : index + 2]]:
            case [b"MATCH", value]:
                pattern = value
            case [b"COUNT", value] if (count := parse_int(value)) > 0:
                pass
            case [b"TYPE", value]:
                kind = value.upper()
            case _:
                raise syntax_error()
    cursors = txn.store.cursors
    first = await cursors.load(txn.database, cursor) or b""
    limit = min(max(count, _PAGE_KEYS_MIN), _PAGE_KEYS_MAX)
    names, following = await _scan_page(txn, limit, pattern, first, _SEARCH_S)
    if kind is not None:
        names = await _filter_by_type(txn, names, kind)
    return [b"0" if following is None else await cursors.save(txn.database, following), names]


async def _filter_by_type(txn: RedisTransaction, names: list[bytes], kind: bytes) -> list[bytes]:
    keys, writes = [txn.stored_key(name) for name in names], txn.buffer.writes
    stored = await txn.store.client.get_many(keys)
    values = [writes[key].value if key in writes else stored.get(key) for key in keys]
    return [
        name
        for name, value in zip(names, values, strict=True)
        if value is not None and unpack_value(value)[0].name.encode() == kind
    ]


@group.command("RANDOMKEY", 1, _READS, NO_KEYS, "Some keys are likelier than others.")
async def _randomkey(txn: RedisTransaction, _arguments: list[bytes]) -> Reply:
    names, following = await _scan_page(txn, _SAMPLE_KEYS + len(txn.buffer.writes))
    if following is not None:
        first = await _random_name(txn, min(names, default=following))
        names = (await _scan_page(txn, _SAMPLE_KEYS, first=first))[0] or names
    return random.choice(names) if names else None


async def _random_name(txn: RedisTransaction, lowest: bytes) -> bytes:
    """Returns a key name between `lowest` and the last key of the database."""
    start, end = txn.store.layout.key_range(txn.database)
    last = [
        key async for key in txn.store.client.scan_keys(start=start, end=end, limit=1, reverse=True)
    ]
    highest = txn.store.layout.name(txn.database, last[0]) if last else lowest
    length = max(len(lowest), len(highest))
    ends = sorted(int.from_bytes(each.ljust(length, b"\0")) for each in (lowest, highest))
    return random.randint(*ends).to_bytes(length)


@group.command("DBSIZE", 1, _READS, NO_KEYS, f"Counts the keys, which takes time. {_NOT_ATOMIC}")
async def _dbsize(txn: RedisTransaction, _arguments: list[bytes]) -> Reply:
    await _take_turn(txn)
    client, (start, end) = txn.store.client, txn.store.layout.key_range(txn.database)
    written = {key: each.value for key, each in txn.buffer.writes.items() if start <= key < end}
    count = await client.count(start=start, end=end) - len(await client.get_many(written))
    return count + sum(value is not None for value in written.values())


async def _flush(txn: RedisTransaction, databases: range, arguments: list[bytes]) -> Reply:
    if b" ".join(arguments).upper() not in (b"", b"SYNC", b"ASYNC") or b"" in arguments:
        raise syntax_error()
    reply: Reply = OK
    if txn.may_block:  # outside MULTI and scripts, the flush need not be a transaction
        reply = await _flush_in_steps(txn, databases)
    else:
        for view in map(txn.in_database, databases):
            for name in await _matching_keys(view, b"*"):
                view.delete(name)
    if txn.store.observer is not None:
        txn.store.observer.announce_flush(txn.buffer.tracked)
    return reply


async def _flush_in_steps(txn: RedisTransaction, databases: range) -> Reply:
    """Deletes nothing unless the user may delete everything. Goes on through an outage while the
    client waits. A later error says what was done."""
    store, has_deleted = txn.store, False
    ranges = [store.layout.key_range(each) for each in databases]
    for each in ranges if len(ranges) > 1 else ():
        await gateway_hooks.require_deletable(store.client, *each)
    while ranges:
        start, end = ranges[0]
        try:
            has_deleted |= await store.client.delete_range(start=start, end=end) > 0
            del ranges[0]
        except KVStoreError as problem:
            has_deleted |= problem.outcome is Outcome.UNKNOWN
            if not has_deleted:
                raise
            cause = problem.__cause__ or problem
            if not (isinstance(cause, Unavailable | OutcomeUnknown) and txn.is_awaited()):
                return RedisError(
                    f"UNKNOWN some keys may have been deleted, but not all: {problem}"
                )
            await asyncio.sleep(_FLUSH_RETRY_S)
        finally:
            store.recent.clear()
            store.sweep_plans[start].needs_full_walk = True
    return OK


_FLUSHES: Final = (
    "Deletes page by page; after UNKNOWN, some keys may be gone. In MULTI or a script it is "
    "atomic for the keys that it finds, and subject to the limits of a transaction."
)


@group.command("FLUSHDB", -1, CommandFlag.WRITE | CommandFlag.ALONE, NO_KEYS, _FLUSHES)
async def _flushdb(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _flush(txn, range(txn.database, txn.database + 1), arguments)


@group.command("FLUSHALL", -1, CommandFlag.WRITE | CommandFlag.ALONE, NO_KEYS, "As FLUSHDB.")
async def _flushall(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _flush(txn, txn.store.layout.databases, arguments)


@group.command("SELECT", 2, CommandFlag.ALONE, NO_KEYS)
async def _select(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    txn.database = parse_database(arguments[0], txn.store.layout)
    return OK
