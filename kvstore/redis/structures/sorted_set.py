"""A sorted set: a map from members to scores, and a tree ordered by score and member."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from typing import Final

from kvstore.redis.core.layout import Kind
from kvstore.redis.structures.maps import HASH_BYTES, Item, Mapped
from kvstore.redis.tree.tree import Tree

_SCORE_BYTES: Final = 8
_DOUBLE: Final = struct.Struct(">d")
_SIGN: Final = 1 << 63
_ALL_BITS: Final = (1 << 64) - 1

Scored = tuple[bytes, float]


class SortedSet(Mapped):
    """A sorted set. The entries of its second tree are a score followed by a member."""

    KIND = Kind.ZSET
    SEPARATORS = (HASH_BYTES, _SCORE_BYTES + 24)

    @property
    def _order(self) -> Tree:
        return self.collection.trees[1]

    async def score(self, member: bytes) -> float | None:
        """Returns the score of `member`, or None."""
        stored = await self.map.get(member)
        return None if stored is None else _decode(stored)

    async def rank(self, member: bytes) -> int | None:
        """Returns the position of `member`, or None."""
        stored = await self.map.get(member)
        return None if stored is None else await self._order.rank(stored + member)

    async def count_below(self, score: float, *, or_equal: bool) -> int:
        """Returns the number of members with a lower score."""
        bound = int.from_bytes(_encode(score)) + or_equal
        return await self._order.rank(bound.to_bytes(_SCORE_BYTES))

    async def count_before(self, member: bytes, *, or_equal: bool) -> int:
        """Returns the number of members that sort before `member`, if all scores are equal."""
        first = b"".join(await self._order.slice(0, 1))
        return await self._order.rank(first[:_SCORE_BYTES] + member + (b"\0" if or_equal else b""))

    async def slice(self, start: int, stop: int) -> list[Scored]:
        """Returns the members and scores at the positions from `start` to `stop`."""
        entries = await self._order.slice(start, stop)
        return [(entry[_SCORE_BYTES:], _decode(entry[:_SCORE_BYTES])) for entry in entries]

    async def prefetch(self, scores: Iterable[Scored]) -> None:
        """Reads the pages together that adding these members needs."""
        scores = list(scores)
        if len(scores) > 1:
            await self.map.prefetch([member for member, _ in scores])
            await self._order.prefetch_keys(_encode(score) + member for member, score in scores)

    async def put(self, member: bytes, score: float) -> None:
        """Adds `member`, or changes its score."""
        new = _encode(score)
        await self._unlist(member, await self.map.put(member, new))
        position = await self._order.rank(new + member)
        await self._order.splice(position, position, [new + member])

    async def remove(self, member: bytes) -> bool:
        """Removes `member`, and returns whether it existed."""
        old = await self.map.remove(member)
        await self._unlist(member, old)
        return old is not None

    async def _unlist(self, member: bytes, stored: bytes | None) -> None:
        if stored is not None:
            position = await self._order.rank(stored + member)
            await self._order.splice(position, position + 1)

    async def remove_range(self, start: int, stop: int) -> list[Scored]:
        """Removes and returns the members at the positions from `start` to `stop`."""
        removed = await self.slice(start, stop)
        if removed:
            await self._order.splice(start, start + len(removed))
            await self.map.remove_all([member for member, _ in removed])
        return removed

    async def fill(self, scores: Mapping[bytes, float]) -> None:
        """Fills an empty sorted set."""
        items = [(member, _encode(score)) for member, score in scores.items()]
        await self.map.fill(items)
        await self._order.splice(0, 0, sorted(score + member for member, score in items))

    @staticmethod
    def decoded(items: Iterable[Item]) -> list[Scored]:
        """Returns the members and scores of items of the map."""
        return [(member, _decode(stored)) for member, stored in items]


def _encode(score: float) -> bytes:
    """Returns bytes that sort as the scores do. Adding 0.0 turns -0.0 into 0.0."""
    bits = int.from_bytes(_DOUBLE.pack(score + 0.0))
    return (bits ^ (_ALL_BITS if bits & _SIGN else _SIGN)).to_bytes(_SCORE_BYTES)


def _decode(stored: bytes) -> float:
    bits = int.from_bytes(stored)
    score: float = _DOUBLE.unpack((bits ^ (_SIGN if bits & _SIGN else _ALL_BITS)).to_bytes(8))[0]
    return score
