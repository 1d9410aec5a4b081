"""The commands that change streams."""

from dataclasses import dataclass
from typing import Final

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.collections.stream_ids import PART_BITS, PART_MAX, format_id, parse_id
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply, syntax_error, wrong_arity
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify
from kvstore.gateways.redis.structures.stream import (
    BLOCK_ENTRIES,
    ID_MAX,
    RedisStream,
    StreamMetadata,
)

group: Final = CommandGroup[RedisTransaction]("stream", CommandFlag.WRITE)

_DEFAULT_LIMIT: Final = 100 * BLOCK_ENTRIES
_TRIM_DIFFERENCE: Final = (
    f"Trimming with `~` removes blocks of {BLOCK_ENTRIES} entries, whatever their size."
)


@dataclass(slots=True)
class _TrimOptions:
    """The options of XADD or XTRIM."""

    strategy: bytes = b""
    """The trimming strategy: MAXLEN, MINID or empty."""
    threshold: int = 0
    is_approximate: bool = False
    limit: int | None = None
    creates_stream: bool = True

    def parse(self, words: list[bytes], *, is_add: bool) -> list[bytes]:
        """Parses the options at the start of `words`, and returns the remaining words.

        `is_add` is true for XADD, and false for XTRIM.
        """
        index = 0
        while index < len(words):
            option, following = words[index].upper(), words[index + 1 : index + 3]
            if option in (b"MAXLEN", b"MINID") and following:
                index += self._parse_strategy(option, following)
            elif option == b"LIMIT" and following:
                self.limit = _parse_non_negative(following[0], "LIMIT")
                index += 1
            elif option == b"NOMKSTREAM" and is_add:
                self.creates_stream = False
            elif is_add:
                _parse_new_id(words[index])
                break
            else:
                raise syntax_error()
            index += 1
        self._check(is_add=is_add)
        return words[index:]

    def _parse_strategy(self, strategy: bytes, following: list[bytes]) -> int:
        """Parses the trimming strategy, and returns how many of the `following` words it used."""
        if self.strategy:
            raise RedisError(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible"
            )
        has_operator = len(following) > 1 and following[0] in (b"~", b"=")
        self.strategy, threshold = strategy, following[has_operator]
        self.is_approximate = has_operator and following[0] == b"~"
        is_id = strategy == b"MINID"
        self.threshold = parse_id(threshold) if is_id else _parse_non_negative(threshold, "MAXLEN")
        return 1 + has_operator

    def _check(self, *, is_add: bool) -> None:
        if self.limit and not self.strategy:
            problem = "LIMIT cannot be used without specifying a trimming strategy"
        elif not is_add and not self.strategy:
            problem = "XTRIM must be called with a trimming strategy"
        elif self.limit is not None and not self.is_approximate:
            problem = "LIMIT cannot be used without the special ~ option"
        else:
            return
        raise RedisError(f"ERR syntax error, {problem}")

    async def trim(self, stream: RedisStream) -> int:
        """Removes the oldest entries as the options say, and returns their number."""
        if self.strategy == b"MINID":
            count = await stream.count_below(self.threshold)
        else:
            count = max(len(stream) - self.threshold, 0) if self.strategy else 0
        if self.is_approximate:
            count = min(count, _DEFAULT_LIMIT if self.limit is None else self.limit or count)
            if count < len(stream):
                removed_before = stream.metadata.entries_added - len(stream)
                count = max(count - (removed_before + count) % BLOCK_ENTRIES, 0)
        await stream.tree.splice(0, count)
        return count


def _parse_non_negative(data: bytes, option: str) -> int:
    number = parse_int(data)
    if number < 0:
        raise RedisError(f"ERR The {option} argument must be >= 0.")
    return number


def _parse_new_id(data: bytes) -> tuple[int, int] | None:
    """Returns the lowest and the highest id that XADD may choose, or None for `*`."""
    if data == b"*":
        return None
    if data.endswith(b"-*"):
        lowest = parse_id(data[:-1] + b"0")
        return lowest, lowest | PART_MAX
    return parse_id(data), parse_id(data)


@group.command(
    "XADD",
    -5,
    CommandFlag.KEEPS_OPEN,
    difference=f"`*` uses the gateway's clock. {_TRIM_DIFFERENCE}",
)
async def _xadd(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    options = _TrimOptions()
    words = options.parse(arguments[1:], is_add=True)
    if len(words) < 3 or len(words) % 2 == 0:
        raise wrong_arity("XADD")
    lowest, highest = _parse_new_id(words[0]) or (txn.now_ms << PART_BITS, ID_MAX)
    if not highest:
        raise RedisError("ERR The ID specified in XADD must be greater than 0-0")
    stream = await load(txn, arguments[0], RedisStream)
    if not stream.collection.exists and not options.creates_stream:
        return None
    entry_id = max(lowest, stream.metadata.last_id + 1)
    if entry_id > ID_MAX:
        raise RedisError(
            "ERR The stream has exhausted the last possible ID, unable to add more items"
        )
    if entry_id > highest:
        raise RedisError(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item"
        )
    await stream.append(entry_id, words[1:])
    trimmed = await options.trim(stream)
    await save_change(txn, stream, "xadd")
    if trimmed:
        notify(txn, "xtrim", stream.key)
    return format_id(entry_id)


@group.command("XTRIM", -4, difference=_TRIM_DIFFERENCE)
async def _xtrim(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    options = _TrimOptions()
    options.parse(arguments[1:], is_add=False)
    stream = await load(txn, arguments[0], RedisStream)
    if removed := await options.trim(stream):
        await save_change(txn, stream, "xtrim")
    return removed


@group.command("XDEL", -3)
async def _xdel(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    stream = await load(txn, arguments[0], RedisStream)
    if not stream.collection.exists:
        return 0
    if removed := sum([await stream.remove(parse_id(word)) for word in arguments[1:]]):
        await save_change(txn, stream, "xdel")
    return removed


@group.command("XSETID", -3)
async def _xsetid(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    last_id = parse_id(arguments[1])
    added, deleted_id = _parse_xsetid_options(arguments[2:], last_id)
    stream = await load(txn, arguments[0], RedisStream)
    if not stream.collection.exists:
        raise RedisError("ERR no such key")
    old = stream.metadata
    if await stream.count_below(last_id + 1) < len(stream):
        raise _too_small("the target stream top item")
    if added is not None and added < len(stream):
        raise RedisError(
            "ERR The entries_added specified in XSETID is smaller than the target stream length"
        )
    added = old.entries_added if added is None else added
    stream.metadata = StreamMetadata(last_id, deleted_id or old.max_deleted_id, added)
    await save_change(txn, stream, "xsetid")
    return OK


def _parse_xsetid_options(words: list[bytes], last_id: int) -> tuple[int | None, int]:
    """Returns the ENTRIESADDED and the MAXDELETEDID of XSETID."""
    added, deleted_id = None, 0
    for index in range(0, len(words), 2):
        match words[index].upper(), words[index + 1 : index + 2]:
            case b"ENTRIESADDED", [argument]:
                if (added := parse_int(argument)) < 0:
                    raise RedisError("ERR entries_added must be positive")
            case b"MAXDELETEDID", [argument]:
                if (deleted_id := parse_id(argument)) > last_id:
                    raise _too_small("the provided max_deleted_entry_id")
            case _:
                raise syntax_error()
    return added, deleted_id


def _too_small(other: str) -> RedisError:
    return RedisError(f"ERR The ID specified in XSETID is smaller than {other}")
