"""Finds TTLs that have ended before the leader has applied the writes that set them.

Such a write is in flight, or prepared by a transaction. Readers find its key expired as soon as it
is applied, so a plain put that follows in the log must create the key anew. Any other command
removes such a key by itself (storage/apply/changes.py).
"""

from collections import deque
from collections.abc import Container, Iterable
from typing import Final

from kvstore.codec.change import decode_change
from kvstore.codec.command import OperationKind, decode_command
from kvstore.codec.steps import transaction_in
from kvstore.codec.transaction import Operations
from kvstore.server.storage.state.intents import Intents

KeyExpiry = tuple[bytes, int]
"""A key and its expiry time."""

_CHANGE: Final = int(OperationKind.CHANGE)


class _TimedEntry:
    """A proposed command that may set TTLs. It is decoded only if a plain put follows."""

    def __init__(self, index: int, clock_ms: int, command: bytes) -> None:
        self.index = index
        self.clock_ms = clock_ms
        self._command = command
        self._writes: list[Operations] = []
        self._keys: set[bytes] = set()

    def expiries_of(self, keys: set[bytes]) -> list[KeyExpiry]:
        if not self._writes:
            self._decode()
        if keys.isdisjoint(self._keys):
            return []
        return _expiries_set_by(self._writes, keys, self.clock_ms)

    def _decode(self) -> None:
        command = decode_command(self._command)
        self._writes.append(Operations(command.kinds, command.keys, command.arguments))
        for kind, argument in zip(command.kinds, command.arguments, strict=True):
            if kind != _CHANGE and (transaction := transaction_in(kind, argument)) is not None:
                self._writes += [transaction.then, transaction.otherwise]
        for operations in self._writes:
            self._keys.update(operations.keys)


class PendingTtls:
    """The commands with a time that one leader has proposed, until they are applied."""

    def __init__(self) -> None:
        self.entries: deque[_TimedEntry] = deque()

    def add(self, index: int, clock_ms: int, command: bytes) -> None:
        """Records that `command` is about to be proposed at `index`, with the time `clock_ms`."""
        if self.entries and self.entries[-1].index >= index:  # that proposal was refused
            self.entries.pop()
        self.entries.append(_TimedEntry(index, clock_ms, command))

    def drop_through(self, applied: int) -> None:
        """Forgets the commands up to the index `applied`."""
        while self.entries and self.entries[0].index <= applied:
            self.entries.popleft()

    def expiries_of(self, keys: list[bytes]) -> list[KeyExpiry]:
        """Returns each expiry time that the commands may give to one of `keys`."""
        wanted = set(keys)
        return [each for entry in self.entries for each in entry.expiries_of(wanted)]


def prepared_expiries(intents: Intents, keys: list[bytes]) -> list[KeyExpiry]:
    """Returns each expiry time that a prepared transaction may give to one of `keys`."""
    writers = {each.step.intent_name: each for each in map(intents.writer, keys) if each}
    wanted = set(keys)
    return [
        each
        for intent in writers.values()
        for each in _expiries_set_by([intent.step.transaction.then], wanted, intent.clock_ms)
    ]


def _expiries_set_by(
    writes: Iterable[Operations], keys: Container[bytes], clock_ms: int
) -> list[KeyExpiry]:
    return [
        (key, clock_ms + ttl_ms)
        for each in writes
        for kind, key, argument in zip(each.kinds, each.keys, each.arguments, strict=True)
        if key in keys and kind == _CHANGE and (ttl_ms := decode_change(argument).ttl_ms)
    ]
