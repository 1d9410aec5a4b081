"""Keys whose values can be checked without keeping a copy of the values."""

import time
from collections.abc import Sequence
from random import Random
from typing import Final

from kvstore import Client

PARTS: Final = 10
_POOL_BYTES: Final = 64 << 20
_BATCH_BYTES: Final = 2 << 20
_PROGRESS_S: Final = 30.0


def prefix_of(part: int) -> str:
    """Returns the prefix of a tenth of the keys."""
    return f"part{part}/"


class Records:
    """Numbered keys with incompressible values, and how often each key has been written."""

    def __init__(self, keys: int, value_bytes: int) -> None:
        self.keys, self._value_bytes = keys, value_bytes
        self._pool = Random(0).randbytes(_POOL_BYTES + value_bytes)
        self._writes = [0] * keys

    def numbers_of(self, part: int) -> range:
        """Returns the numbers of the keys of one part."""
        return range(part * self.keys // PARTS, (part + 1) * self.keys // PARTS)

    def write(self, client: Client, numbers: Sequence[int]) -> None:
        """Gives each of these keys its next value."""
        at_once = max(1, _BATCH_BYTES // self._value_bytes)
        shown_s = time.monotonic()
        for first in range(0, len(numbers), at_once):
            batch = numbers[first : first + at_once]
            for number in batch:
                self._writes[number] += 1
            client.put_many({self.key(number): self._value(number) for number in batch})
            if time.monotonic() - shown_s >= _PROGRESS_S:
                shown_s = time.monotonic()
                print(f"wrote {first + len(batch):,} of {len(numbers):,} keys", flush=True)

    def check(self, client: Client, parts: int) -> None:
        """Exits unless the cluster holds exactly the first `parts` parts, with the last values."""
        expected = iter(range(self.numbers_of(parts - 1).stop))
        for key, value in client.scan(prefix="part"):
            number = next(expected, None)
            if number is None or (key, value) != (self.key(number), self._value(number)):
                raise SystemExit(f"found {key!r} instead of the last value of key {number}")
        if (missing := next(expected, None)) is not None:
            raise SystemExit(f"the keys from {self.key(missing)!r} on are missing")

    def key(self, number: int) -> bytes:
        """Returns the key with this number."""
        return f"{prefix_of(number * PARTS // self.keys)}{number:010}".encode()

    def _value(self, number: int) -> bytes:
        start = (number * 2_654_435_761 + self._writes[number] * 40_503_001) % _POOL_BYTES
        return self._pool[start : start + self._value_bytes]
