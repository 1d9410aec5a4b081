"""The elements of collections: the form in which both sides of an import are read and compared.

An element of a list or a set is bytes. That of a hash is a field with its value, and that of a
sorted set a member with its score. A stream consists of entries, groups, consumers, pending entries
and, last, its metadata.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from xxhash import xxh3_128_intdigest

from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.streams.groups import ConsumerGroup, Delivery, list_groups
from kvstore.gateways.redis.structures.maps import RedisHash, RedisSet
from kvstore.gateways.redis.structures.sorted_set import SortedSet
from kvstore.gateways.redis.structures.stream import RedisStream, StreamEntry, StreamMetadata
from kvstore.gateways.redis.structures.structure import RedisCollection, RedisList

STRUCTURES: Final[dict[ValueType, type[RedisCollection]]] = {
    each.KIND: each for each in (RedisList, RedisSet, RedisHash, SortedSet, RedisStream)
}
PAGE_BYTES: Final = 1 << 20
"""About how much of a collection is read or written at a time."""
_PAGE_ELEMENTS_MIN, _PAGE_ELEMENTS_MAX = 16, 1024
_HYPERLOGLOG_HEADERS: Final = (b"HYLL\0\0\0\0", b"HYLL\1\0\0\0")

Elements = Sequence[Any]


class Group(NamedTuple):
    """A consumer group of a stream."""

    name: bytes
    last_id: int
    entries_read: int


class Consumer(NamedTuple):
    """A consumer of a group."""

    group: bytes
    name: bytes
    seen_ms: int


class Pending(NamedTuple):
    """A pending entry of a group."""

    group: bytes
    id: int
    delivery: Delivery


class PageSize:
    """Chooses how many elements to read next, so that a page has about PAGE_BYTES."""

    def __init__(self) -> None:
        self.count = _PAGE_ELEMENTS_MIN

    def adapt(self, page: Elements) -> None:
        """Learns from the page that was just read."""
        fitting = self.count * PAGE_BYTES // (_size(page) + 1)
        self.count = max(1, min(fitting, 4 * self.count, _PAGE_ELEMENTS_MAX))


def _size(value: object) -> int:
    if isinstance(value, list | tuple):
        return sum(map(_size, value))
    return len(value) if isinstance(value, bytes) else 0


class Digest:
    """A checksum of a collection's elements. Their order counts only in a list.

    The times of consumers and deliveries are left out: Redis reports them as idle times, which
    cannot be converted exactly.
    """

    def __init__(self, kind: ValueType, elements: Elements = ()) -> None:
        self._kind = kind
        self._count = 0
        self.value = 0
        self.add(elements)

    def add(self, elements: Elements) -> None:
        """Adds the next elements."""
        compared: Iterable[object] = elements
        if self._kind is ValueType.LIST:
            compared = enumerate(elements, self._count)
        elif self._kind is ValueType.STREAM:
            compared = map(_without_time, elements)
        self.value += sum(xxh3_128_intdigest(repr(each).encode()) for each in compared)
        self._count += len(elements)


def _without_time(element: object) -> object:
    if isinstance(element, Consumer):
        return element._replace(seen_ms=0)
    if isinstance(element, Pending):
        return element._replace(delivery=element.delivery._replace(time_ms=0))
    return element


def without_cached_count(value: bytes) -> bytes:
    """Returns `value`, or a HyperLogLog without its cached count, which even PFCOUNT changes."""
    return value[:8] + value[16:] if value[:8] in _HYPERLOGLOG_HEADERS else value


async def add_elements(collection: RedisCollection, elements: Elements) -> None:
    """Adds `elements`, none of which `collection` has yet."""
    match collection:
        case RedisSet():
            await collection.add_all(elements)
        case RedisHash():
            await collection.update(dict(elements))
        case SortedSet():
            await collection.replace_members({}, dict(elements))
        case RedisStream():
            for element in elements:
                await _add_to_stream(collection, element)
        case _:
            await collection.tree.splice(len(collection), len(collection), list(elements))


async def _add_to_stream(stream: RedisStream, element: object) -> None:
    match element:
        case StreamEntry(entry_id, fields):
            await stream.append(entry_id, fields)
        case Group(name, last_id, entries_read):
            await ConsumerGroup(stream, name).set_position(last_id, entries_read)
        case Consumer(group, name, seen_ms):
            await ConsumerGroup(stream, group).touch_consumer(name, seen_ms)
        case Pending(group, entry_id, delivery):
            await ConsumerGroup(stream, group).update_pending({}, {entry_id: delivery})
        case StreamMetadata():
            stream.metadata = element


async def read_elements(collection: RedisCollection, start: int, count: int) -> Elements:
    """Returns up to `count` elements from the position `start` on; of a stream, only entries."""
    positions = range(start, min(start + count, len(collection)))
    match collection:
        case RedisSet():
            return [member for member, _ in await collection.map.items_at(positions)]
        case RedisHash():
            return collection.decode_items(await collection.map.items_at(positions))
        case SortedSet() | RedisStream():
            return await collection.slice(start, positions.stop)
    return await collection.tree.slice(start, positions.stop)


async def read_stream_state(stream: RedisStream) -> Elements:
    """Returns the groups, consumers and metadata of `stream`."""
    elements: list[object] = []
    for group in await list_groups(stream):
        elements.append(Group(group.name, group.last_id, group.entries_read))
        elements += [Consumer(group.name, *each) for each in (await group.consumers()).items()]
    return [*elements, stream.metadata]


async def read_pending(name: bytes, stream: RedisStream, start: int, count: int) -> Elements:
    """Returns up to `count` pending entries of the group `name`, from the position `start` on."""
    group = ConsumerGroup(stream, name)
    positions = (await group.pending_positions())[start : start + count]
    return [Pending(name, *each) for each in (await group.pending_at(positions)).items()]
