"""A sorted set: a map from members to scores, and a tree ordered by score and member."""

import struct
from collections.abc import Collection, Iterable, Mapping
from typing import ClassVar, Final

from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.structures.maps import HASH_BYTES, Item, MapCollection
from kvstore.gateways.redis.structures.structure import is_full_scan_faster
from kvstore.gateways.redis.tree.tree import CountedTree

_SCORE_BYTES: Final = 8
_DOUBLE: Final = struct.Struct(">d")
_SIGN: Final = 1 << 63
_ALL_BITS: Final = (1 << 64) - 1

ScoredMember = tuple[bytes, float]


class SortedSet(MapCollection):
    """A sorted set, stored as two B+ trees.

    The first tree maps members to scores. The second keeps the members in score order: each
    of its entries is a score followed by a member.
    """

    KIND: ClassVar[ValueType] = ValueType.ZSET
    SEPARATOR_BYTES: ClassVar[tuple[int, ...]] = (HASH_BYTES, _SCORE_BYTES + 24)

    @property
    def _score_tree(self) -> CountedTree:
        return self.collection.trees[1]

    async def rank(self, member: bytes) -> int | None:
        """Returns the position of `member`, or None."""
        stored = await self.map.get(member)
        return None if stored is None else await self._score_tree.rank(stored + member)

    async def count_below(self, score: float, *, or_equal: bool) -> int:
        """Returns how many members have a score below `score`, or up to it with `or_equal`."""
        bound = int.from_bytes(_encode_score(score)) + or_equal
        return await self._score_tree.rank(bound.to_bytes(_SCORE_BYTES))

    async def count_before(self, member: bytes, *, or_equal: bool) -> int:
        """Returns the number of members that sort before `member`.

        As in Redis, the result is meaningful only if members are in the same order as their scores.
        """
        bound = member + b"\0" if or_equal else member
        if not self:
            return 0
        low, high = 0, len(self)
        first, last = await self._score_tree.entries_at([low, high - 1])
        if first[:_SCORE_BYTES] == last[:_SCORE_BYTES]:
            return await self._score_tree.rank(first[:_SCORE_BYTES] + bound)
        while low < high:
            middle = (low + high) // 2
            (entry,) = await self._score_tree.entries_at([middle])
            low, high = (middle + 1, high) if entry[_SCORE_BYTES:] < bound else (low, middle)
        return low

    async def slice(self, start: int, stop: int) -> list[ScoredMember]:
        """Returns the members and scores at the positions from `start` to `stop`."""
        entries = await self._score_tree.slice(start, stop)
        return [(entry[_SCORE_BYTES:], _decode_score(entry[:_SCORE_BYTES])) for entry in entries]

    async def scores(self, members: Collection[bytes]) -> dict[bytes, float]:
        """Returns the scores of the `members` that exist."""
        return dict(self.decode_items(await self.map.find_all(members)))

    async def replace_members(self, old: Mapping[bytes, float], new: Mapping[bytes, float]) -> None:
        """Removes the members `old`, which exist with these scores, and adds the members `new`."""
        stored = {member: _encode_score(score) for member, score in new.items()}
        await self.map.update({**dict.fromkeys(old), **stored})
        order = self._score_tree
        removed = {_encode_score(score) + member for member, score in old.items()}
        added = [score + member for member, score in stored.items()]
        if is_full_scan_faster(max(len(removed), len(added)), order):
            kept = [entry for entry in await order.all() if entry not in removed]
            await order.splice(0, len(order), sorted(kept + added))
            return
        await order.prefetch_keys([*removed, *added])
        for entry in removed:
            position = await order.rank(entry)
            await order.splice(position, position + 1)
        for entry in added:
            position = await order.rank(entry)
            await order.splice(position, position, [entry])

    async def remove_range(self, start: int, stop: int) -> list[ScoredMember]:
        """Removes and returns the members at the positions from `start` to `stop`."""
        removed = await self.slice(start, stop)
        if removed:
            await self._score_tree.splice(start, start + len(removed))
            await self.map.remove_all([member for member, _ in removed])
        return removed

    @staticmethod
    def decode_items(items: Iterable[Item]) -> list[ScoredMember]:
        """Converts the stored name-value pairs to members and scores."""
        return [(member, _decode_score(stored)) for member, stored in items]


def _encode_score(score: float) -> bytes:
    """Returns bytes that sort as the scores do. Adding 0.0 turns -0.0 into 0.0."""
    bits = int.from_bytes(_DOUBLE.pack(score + 0.0))
    return (bits ^ (_ALL_BITS if bits & _SIGN else _SIGN)).to_bytes(_SCORE_BYTES)


def _decode_score(stored: bytes) -> float:
    bits = int.from_bytes(stored)
    score: float = _DOUBLE.unpack((bits ^ (_SIGN if bits & _SIGN else _ALL_BITS)).to_bytes(8))[0]
    return score
