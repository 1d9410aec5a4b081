"""XCLAIM and XAUTOCLAIM, which move pending entries to another consumer."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from kvstore.gateways.redis.collections.access import save
from kvstore.gateways.redis.collections.stream_ids import format_id, parse_bound, parse_id
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import INT_MAX, parse_int
from kvstore.gateways.redis.core.replies import RedisError, Reply, decode_text, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify
from kvstore.gateways.redis.streams.groups import ConsumerGroup, Delivery, find_entries
from kvstore.gateways.redis.streams.lookup import load_group

group: Final = CommandGroup[RedisTransaction]("stream", CommandFlag.WRITE)

_COUNT_DEFAULT: Final = 100
_COUNT_MAX: Final = INT_MAX // 16
_EXAMINED_PER_CLAIM: Final = 10
"""XAUTOCLAIM examines at most this many pending entries for each one that it may claim."""


@dataclass(slots=True)
class _ClaimOptions:
    """The options of XCLAIM. XAUTOCLAIM has only the first four."""

    consumer: bytes
    idle_ms_min: int
    time_ms: int
    """The delivery time that claimed entries get."""
    is_ids_only: bool = False
    is_forced: bool = False
    attempts: int = -1
    """The delivery count that claimed entries get, unless it is negative."""
    last_id: int = 0


@dataclass(slots=True)
class _Claims:
    """Claims pending entries one by one, and then stores all changes together."""

    consumers: ConsumerGroup
    options: _ClaimOptions
    now_ms: int
    claimed: list[Reply] = field(default_factory=list)
    deleted: list[Reply] = field(default_factory=list)
    """The ids of pending entries that were dropped, because the stream no longer has them."""
    _old: dict[int, Delivery] = field(default_factory=dict)
    _changes: dict[int, Delivery | None] = field(default_factory=dict)

    def claim(self, entry_id: int, stored: Delivery | None, fields: list[bytes] | None) -> None:
        """Claims an entry if the options allow it.

        `stored` is None if the entry is not pending, and `fields` if it is not in the stream.
        """
        options, current = self.options, self._changes.get(entry_id, stored)
        if stored is not None:
            self._old[entry_id] = stored
        if fields is None:
            if current is not None:
                self._changes[entry_id] = None
                self.deleted.append(format_id(entry_id))
            return
        if current is None:
            if not options.is_forced:
                return
            current = Delivery(options.consumer, self.now_ms, 1)
        elif current.idle_ms(self.now_ms) < options.idle_ms_min:
            return
        attempts = options.attempts
        if attempts < 0:
            attempts = current.attempts if options.is_ids_only else current.next_attempt
        self._changes[entry_id] = Delivery(options.consumer, options.time_ms, attempts)
        name = format_id(entry_id)
        self.claimed.append(name if options.is_ids_only else [name, fields])

    async def store(self, txn: RedisTransaction) -> None:
        """Saves the stream, if anything has changed."""
        consumers, options = self.consumers, self.options
        if options.last_id > consumers.last_id:
            await consumers.set_position(options.last_id, consumers.entries_read)
        elif not self._changes:
            return
        await consumers.update_pending(self._old, self._changes)
        if self.claimed and await consumers.touch_consumer(options.consumer, self.now_ms):
            notify(txn, "xgroup-createconsumer", consumers.stream.key)
        await save(txn, consumers.stream)


def _parse_leading_ids(words: Sequence[bytes]) -> list[int]:
    """Parses `words` up to the first one that is not an id."""
    ids = []
    for word in words:
        try:
            ids.append(parse_id(word))
        except RedisError:
            break
    return ids


def _parse_claim_options(options: _ClaimOptions, words: list[bytes], now_ms: int) -> None:
    rest = iter(words)
    for word in rest:
        name = word.upper()
        if name == b"FORCE":
            options.is_forced = True
        elif name == b"JUSTID":
            options.is_ids_only = True
        elif name == b"LASTID" and (value := next(rest, None)) is not None:
            options.last_id = parse_id(value)
        elif name in (b"IDLE", b"TIME", b"RETRYCOUNT") and (value := next(rest, None)) is not None:
            number = parse_int(value, f"ERR Invalid {name.decode()} option argument for XCLAIM")
            if name == b"RETRYCOUNT":
                options.attempts = number
            else:
                time_ms = number if name == b"TIME" else now_ms - number
                options.time_ms = time_ms if 0 <= time_ms <= now_ms else now_ms
        else:
            raise RedisError(f"ERR Unrecognized XCLAIM option '{decode_text(word)}'")


@group.command("XCLAIM", -6)
async def _xclaim(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name, consumer, idle, *words = arguments
    consumers = await load_group(txn, key, name)
    idle_ms = parse_int(idle, "ERR Invalid min-idle-time argument for XCLAIM")
    ids, options = _parse_leading_ids(words), _ClaimOptions(consumer, idle_ms, txn.now_ms)
    _parse_claim_options(options, words[len(ids) :], txn.now_ms)
    pending, fields = await consumers.find_pending(ids), await find_entries(consumers.stream, ids)
    claims = _Claims(consumers, options, txn.now_ms)
    for entry_id in ids:
        claims.claim(entry_id, pending.get(entry_id), fields.get(entry_id))
    await claims.store(txn)
    return claims.claimed


def _parse_autoclaim_options(words: list[bytes]) -> tuple[int, bool]:
    """Returns the value of COUNT, and whether JUSTID is given."""
    count, is_ids_only = _COUNT_DEFAULT, False
    rest = iter(words)
    for name in map(bytes.upper, rest):
        if name == b"JUSTID":
            is_ids_only = True
        elif name == b"COUNT" and (value := next(rest, None)) is not None:
            error = "ERR COUNT must be > 0"
            if not 0 < (count := parse_int(value, error)) <= _COUNT_MAX:
                raise RedisError(error)
        else:
            raise syntax_error()
    return count, is_ids_only


@group.command("XAUTOCLAIM", -6)
async def _xautoclaim(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name, consumer, idle, start, *words = arguments
    idle_ms = parse_int(idle, "ERR Invalid min-idle-time argument for XAUTOCLAIM")
    first_id = parse_bound(start, is_end=False)
    count, is_ids_only = _parse_autoclaim_options(words)
    consumers = await load_group(txn, key, name)
    options = _ClaimOptions(consumer, idle_ms, txn.now_ms, is_ids_only)
    claims = _Claims(consumers, options, txn.now_ms)
    positions = await consumers.pending_positions(first_id=first_id)
    examined, examined_max = 0, min(count * _EXAMINED_PER_CLAIM, len(positions))
    while step := min(count - len(claims.claimed) - len(claims.deleted), examined_max - examined):
        pending = await consumers.pending_at(positions[examined : examined + step])
        fields = await find_entries(consumers.stream, pending)
        for entry_id, delivery in pending.items():
            claims.claim(entry_id, delivery, fields.get(entry_id))
        examined += step
    following = await consumers.pending_at(positions[examined : examined + 1])
    await claims.store(txn)
    return [format_id(next(iter(following), 0)), claims.claimed, claims.deleted]
