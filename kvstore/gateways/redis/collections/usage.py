"""MEMORY USAGE, which estimates the space that a key takes in the cluster."""

from typing import Final

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.maps import RedisHash, RedisSet
from kvstore.gateways.redis.structures.sorted_set import SortedSet
from kvstore.gateways.redis.structures.stream import RedisStream
from kvstore.gateways.redis.structures.structure import RedisCollection, RedisList
from kvstore.gateways.redis.tree.node import TreeNode
from kvstore.gateways.redis.tree.tree import CountedTree

group: Final = CommandGroup[RedisTransaction]("server")

_SAMPLES_DEFAULT: Final = 5
_STRUCTURES: Final[dict[ValueType, type[RedisCollection]]] = {
    each.KIND: each for each in (RedisHash, RedisList, RedisSet, SortedSet, RedisStream)
}
_DIFFERENCE: Final = "Estimates the bytes that one replica stores, before compression."


@group.command("MEMORY USAGE", -3, CommandFlag.READONLY, difference=_DIFFERENCE)
async def _memory_usage(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, samples = arguments[0], _SAMPLES_DEFAULT
    for index in range(1, len(arguments), 2):
        if arguments[index].upper() != b"SAMPLES" or index + 1 == len(arguments):
            raise syntax_error()
        if (samples := parse_int(arguments[index + 1])) < 0:
            raise syntax_error()
    value = await txn.lookup(key)
    if value is None:
        return None
    size = len(txn.stored_key(key)) + len(value.payload)
    if value.kind is not ValueType.STRING:
        trees = (await load(txn, key, _STRUCTURES[value.kind])).collection.trees
        size += sum([await _estimate_bytes(tree, samples) for tree in trees if tree.has_pages])
    return size


async def _estimate_bytes(tree: CountedTree, samples: int) -> int:
    """Estimates the size of `tree` from `samples` evenly spaced entries, or from all if it is 0."""
    length = len(tree)
    if 0 < samples < length:
        entries = await tree.entries_at([index * length // samples for index in range(samples)])
    else:
        entries = await tree.all()
    return TreeNode(0, entries).weight * length // len(entries)
