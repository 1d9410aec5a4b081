"""Delays the refusal of invalid tokens, with exponential backoff per address.

A valid token is never delayed, so an attacker cannot lock out others, even callers behind the same
address. This exemption does not make guessing feasible, because a token has 256 random bits.
"""

from collections import OrderedDict
from typing import Final

DELAY_S_MIN: Final = 0.25
DELAY_S_MAX: Final = 5.0
RESET_AFTER_S: Final = 60.0
"""The count resets after this long without an invalid token."""
ADDRESSES_MAX: Final = 1024


class WrongTokenCounter:
    """Counts consecutive invalid tokens per address."""

    def __init__(self) -> None:
        # Per address, the count and the time of the last invalid token; most recent address last.
        self._wrong: OrderedDict[str, tuple[int, float]] = OrderedDict()

    def record(self, address: str, now_s: float) -> int:
        """Records an invalid token from `address`, and returns how many it has sent in a row."""
        count, last_s = self._wrong.pop(address, (0, now_s))
        if now_s - last_s > RESET_AFTER_S:
            count = 0
        self._wrong[address] = count + 1, now_s
        if len(self._wrong) > ADDRESSES_MAX:
            self._wrong.popitem(last=False)
        return count + 1


def delay_s(count: int) -> float:
    """Returns the delay for the `count`-th invalid token in a row, which doubles up to a limit."""
    return min(DELAY_S_MAX, DELAY_S_MIN * 2.0 ** min(count - 1, 16))
