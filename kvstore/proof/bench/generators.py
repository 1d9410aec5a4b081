"""YCSB's distributions over the keys 0 to N - 1. Pure: the random source is passed in.

From Cooper et al., "Benchmarking Cloud Serving Systems with YCSB" (2010), and the constants of its
implementation. The zipfian generator is that of Gray et al., "Quickly Generating Billion-Record
Synthetic Databases" (1994): a closed form that needs the generalized harmonic number ζ(N, θ) once.
"""

import math
from random import Random
from typing import Final, Protocol

ZIPFIAN_CONSTANT: Final = 0.99
"""θ: the probability of the item of rank r is proportional to 1/r^θ."""

# Scrambled items are drawn from a range far larger than the keys, with a precomputed ζ, so the
# distribution does not depend on the number of keys.
_SCRAMBLED_ITEMS: Final = 10_000_000_000
_SCRAMBLED_ZETA: Final = 26.46902820178302

_FNV_OFFSET: Final = 0xCBF29CE484222325
_FNV_PRIME: Final = 0x100000001B3
_U64: Final = (1 << 64) - 1
_I64_MAX: Final = (1 << 63) - 1


class KeyGenerator(Protocol):
    """Draws one key number after another."""

    def __call__(self) -> int:
        """Returns the next key number."""
        ...


def fnv1a_64(number: int) -> int:
    """Returns FNV-1a of the eight little-endian bytes of `number`, made positive as in YCSB."""
    digest = _FNV_OFFSET
    for _ in range(8):
        digest = (digest ^ (number & 0xFF)) * _FNV_PRIME & _U64
        number >>= 8
    return digest if digest <= _I64_MAX else (1 << 64) - digest


def zeta(items: int, theta: float, known_terms: int = 0, known_sum: float = 0.0) -> float:
    """Returns Σ 1/i^θ for i = 1 … `items`, given `known_sum` of the first `known_terms` terms.

    Takes O(items - known_terms) time.
    """
    return known_sum + math.fsum(1.0 / i**theta for i in range(known_terms + 1, items + 1))


class Zipfian:
    """Draws numbers from 0 up, the smallest most often. `grow` extends the range."""

    __slots__ = ("_alpha", "_eta", "_random", "_theta", "_zeta", "_zeta_2", "items")

    def __init__(
        self,
        items: int,
        random: Random,
        theta: float = ZIPFIAN_CONSTANT,
        known_zeta: float | None = None,
    ) -> None:
        self.items = items
        self._random = random.random
        self._theta = theta
        self._alpha = 1.0 / (1.0 - theta)
        self._zeta_2 = 1.0 + 0.5**theta
        self._zeta = zeta(items, theta) if known_zeta is None else known_zeta
        self._update_eta()

    def _update_eta(self) -> None:
        less = 1.0 - self._zeta_2 / self._zeta
        # With one or two items, `__call__` returns before it reaches the closed form.
        self._eta = (1.0 - (2.0 / self.items) ** (1.0 - self._theta)) / less if less > 0 else 0.0

    def grow(self, items: int) -> None:
        """Extends the range to `items`, in time proportional to the number of new items."""
        if items > self.items:
            self._zeta = zeta(items, self._theta, self.items, self._zeta)
            self.items = items
            self._update_eta()

    def __call__(self) -> int:
        """Returns the next number."""
        u = self._random()
        scaled = u * self._zeta
        if scaled < 1.0:
            return 0
        if scaled < self._zeta_2:
            return min(1, self.items - 1)
        number = int(self.items * (self._eta * u - self._eta + 1.0) ** self._alpha)
        return min(number, self.items - 1)


class ScrambledZipfian:
    """A zipfian distribution whose popular items are scattered over the keys."""

    __slots__ = ("_items", "_zipfian")

    def __init__(self, items: int, random: Random) -> None:
        self._items = items
        self._zipfian = Zipfian(_SCRAMBLED_ITEMS, random, known_zeta=_SCRAMBLED_ZETA)

    def __call__(self) -> int:
        """Returns the next key number."""
        return fnv1a_64(self._zipfian()) % self._items


class KeyCounter:
    """Tracks which keys one benchmark client may use: the preloaded keys and its own inserts.

    Keys are numbered. Each client process inserts only every `stride`-th number, so the
    inserts of different processes never collide. An inserted key may be chosen for other
    operations once its insert and all earlier inserts have ended.
    """

    __slots__ = ("_ended", "_first", "_inserted", "_loaded", "_stride", "count")

    def __init__(self, loaded: int, first: int = 0, stride: int = 1) -> None:
        self._loaded = loaded
        self._first = first
        self._stride = stride
        self._inserted = 0
        self._ended: set[int] = set()
        self.count = loaded
        """The number of keys that may be drawn."""

    def key_number(self, position: int) -> int:
        """Returns the key number at `position` among the keys that this client knows."""
        beyond = position - self._loaded
        return position if beyond < 0 else self._loaded + self._first + beyond * self._stride

    def begin_insert(self) -> int:
        """Begins an insert, and returns its position, for `key_number` and `end_insert`."""
        position = self._loaded + self._inserted
        self._inserted += 1
        return position

    def end_insert(self, position: int) -> None:
        """Records that the insert at `position` has ended, so that its key may be drawn."""
        self._ended.add(position)
        while self.count in self._ended:
            self._ended.remove(self.count)
            self.count += 1


class SkewedLatest:
    """Draws the newest key most often, and older keys less often."""

    __slots__ = ("_keys", "_zipfian")

    def __init__(self, keys: KeyCounter, random: Random) -> None:
        self._keys = keys
        self._zipfian = Zipfian(keys.count, random)

    def __call__(self) -> int:
        """Returns the next key number."""
        count = self._keys.count
        self._zipfian.grow(count)
        return self._keys.key_number(count - 1 - self._zipfian())


class Uniform:
    """Draws every key equally often."""

    __slots__ = ("_draw", "_items")

    def __init__(self, items: int, random: Random) -> None:
        self._items = items
        self._draw = random.random

    def __call__(self) -> int:
        """Returns the next key number."""
        return int(self._draw() * self._items)
