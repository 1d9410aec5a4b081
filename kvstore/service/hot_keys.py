"""Tracks the heaviest keys in bounded memory.

A count-min sketch (Cormode and Muthukrishnan, 2005) has rows of counters, here two, and each key
hashes to one counter per row. The smaller counter estimates the key's weight. The estimate is too
high if both counters are shared with other keys, and never too low. Conservative update (Estan and
Varghese, 2002), which raises only counters below the new weight, removes most of that error. The
heaviest keys are also stored by name.
"""

from __future__ import annotations

from array import array
from typing import Final

from kvstore.codec.routing import hash64

NAMED_MAX: Final = 64
"""How many of the heaviest keys are stored. More than callers ask for, since the tail
is unstable."""
_CELLS: Final = 1 << 13
"""Counters per row of the sketch: enough that a hot key weighs a hundred times as much as the other
keys that share its counter."""
_MASK: Final = _CELLS - 1
_HALF: Final = 32

Places = tuple[int, int]


def places_of(key: bytes) -> Places:
    """Returns the indexes of the two count-min sketch counters that `key` hashes to, one per
    row."""
    hashed = hash64(key)
    return hashed & _MASK, _CELLS + (hashed >> _HALF & _MASK)


class HotKeys:
    """A count-min sketch of key weights, with the names of the heaviest keys."""

    __slots__ = ("_cells", "_least", "named")

    def __init__(self) -> None:
        self._cells = array("Q", bytes(8 * 2 * _CELLS))
        self.named: dict[bytes, int] = {}
        """The heaviest keys, and their weights."""
        self._least = 0
        """A lower bound on the weights in `named`, once it is full."""

    def weight(self, places: Places) -> int:
        """Returns the estimated weight of the key whose counters are at `indexes`."""
        first, second = places
        return min(self._cells[first], self._cells[second])

    def add(self, key: bytes, places: Places, weight: int) -> None:
        """Adds `weight` to `key`, whose counters are at `indexes`, and updates the heaviest
        keys."""
        cells = self._cells
        first, second = places
        in_first, in_second = cells[first], cells[second]
        total = min(in_first, in_second) + weight
        if in_first < total:
            cells[first] = total
        if in_second < total:
            cells[second] = total
        named = self.named
        if key in named or len(named) < NAMED_MAX:
            named[key] = total
        elif total > self._least:
            lightest = min(named, key=named.__getitem__)
            self._least = named[lightest]
            if total > self._least:
                del named[lightest]
                named[key] = total
