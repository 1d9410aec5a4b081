"""Tracks the heaviest keys in bounded memory.

A count-min sketch (Cormode and Muthukrishnan, 2005) has rows of counters, here two, and each key
hashes to one counter per row. The smaller counter estimates the key's weight. The estimate is too
high if both counters are shared with other keys, and never too low. Conservative update (Estan and
Varghese, 2002), which raises only counters below the new weight, removes most of that error. The
heaviest keys are also stored by name.
"""

from array import array
from typing import Final

from kvstore.codec.routing import hash64

TOP_KEYS_MAX: Final = 64
"""How many of the heaviest keys are stored. More than callers ask for, since the tail
is unstable."""
_CELLS: Final = 1 << 13
"""Counters per row of the sketch: enough that a hot key weighs a hundred times as much as the other
keys that share its counter."""
_MASK: Final = _CELLS - 1
_HALF_HASH_BITS: Final = 32

CounterIndexes = tuple[int, int]


def counter_indexes(key: bytes) -> CounterIndexes:
    """Returns the indexes of the two count-min sketch counters that `key` hashes to, one per
    row."""
    hashed = hash64(key)
    return hashed & _MASK, _CELLS + (hashed >> _HALF_HASH_BITS & _MASK)


class HotKeySketch:
    """A count-min sketch of key weights, with the names of the heaviest keys."""

    __slots__ = ("_cells", "_weight_min", "top_keys")

    def __init__(self) -> None:
        self._cells = array("Q", bytes(8 * 2 * _CELLS))
        self.top_keys: dict[bytes, int] = {}
        """The heaviest keys, and their weights."""
        self._weight_min = 0
        """A lower bound on the weights in `top_keys`, once it is full."""

    def weight(self, indexes: CounterIndexes) -> int:
        """Returns the estimated weight of the key whose counters are at `indexes`."""
        first, second = indexes
        return min(self._cells[first], self._cells[second])

    def add(self, key: bytes, indexes: CounterIndexes, weight: int) -> None:
        """Adds `weight` to `key`, whose counters are at `indexes`, and updates the heaviest
        keys."""
        cells = self._cells
        first, second = indexes
        in_first, in_second = cells[first], cells[second]
        total = min(in_first, in_second) + weight
        if in_first < total:
            cells[first] = total
        if in_second < total:
            cells[second] = total
        top_keys = self.top_keys
        if key in top_keys or len(top_keys) < TOP_KEYS_MAX:
            top_keys[key] = total
        elif total > self._weight_min:
            lightest = min(top_keys, key=top_keys.__getitem__)
            self._weight_min = top_keys[lightest]
            if total > self._weight_min:
                del top_keys[lightest]
                top_keys[key] = total
