"""The slow log: the latest commands that took long."""

import itertools
import time
from collections import deque
from typing import Final

from kvstore.gateways.redis.core.command import CommandCall
from kvstore.gateways.redis.core.replies import Reply

ENTRIES_MAX: Final = 1024
"""A higher `slowlog-max-len` is reduced to this."""
_WORDS_MAX: Final = 32
_WORD_BYTES_MAX: Final = 128
_WITH_PASSWORDS: Final = frozenset({"AUTH", "HELLO"})


class SlowLog:
    """The slow commands of one user. Arguments are data, so users do not share a log."""

    def __init__(self) -> None:
        self.threshold_us = 10_000
        """Commands that take at least this long are logged; none if it is negative."""
        self.entries: deque[Reply] = deque(maxlen=128)
        """The replies of SLOWLOG GET, newest first."""
        self._ids = itertools.count()

    def resize(self, length: int) -> None:
        """Keeps only the newest `length` entries from now on."""
        length = min(length, ENTRIES_MAX)
        self.entries = deque(itertools.islice(self.entries, length), maxlen=length)

    def add(self, call: CommandCall, took_us: int, address: str, client_name: bytes) -> None:
        """Logs a command, with long arguments shortened."""
        name = call.command.name
        words = name.encode().split()
        if name not in _WITH_PASSWORDS:
            room = _WORDS_MAX - len(words)
            words += map(_shorten, call.arguments[:room])
            if len(call.arguments) > room:
                words[-1] = b"... (%d more arguments)" % (len(call.arguments) - room + 1)
        self.entries.appendleft(
            [next(self._ids), int(time.time()), took_us, words, address.encode(), client_name]
        )


def _shorten(word: bytes) -> bytes:
    excess = len(word) - _WORD_BYTES_MAX
    return b"%b... (%d more bytes)" % (word[:_WORD_BYTES_MAX], excess) if excess > 0 else word
