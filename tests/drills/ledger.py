"""What an application has had acknowledged, and when."""

import math
import time
from collections.abc import Mapping
from dataclasses import dataclass

Value = bytes | frozenset[tuple[bytes, bytes]] | str
"""A key's value, the fields of a Redis hash, or UNREADABLE."""
State = Mapping[str, Value]
"""By key. The key of a Redis hash begins with REDIS."""

REDIS = "redis/0/"
UNREADABLE = "unreadable"


@dataclass(frozen=True, slots=True)
class Entry:
    """The state after one atomic write, which took effect between two Unix times."""

    began_s: float
    ended_s: float
    state: State
    users: frozenset[str]


class Ledger:
    """The successive states of an application's keys and users."""

    def __init__(self) -> None:
        self.entries = [Entry(0, 0, {}, frozenset())]

    @property
    def state(self) -> State:
        return self.entries[-1].state

    @property
    def users(self) -> frozenset[str]:
        return self.entries[-1].users

    def record(self, began_s: float, changes: Mapping[str, Value | None]) -> None:
        """Records a write that has just been acknowledged. None deletes a key."""
        merged = {**self.state, **changes}
        state = {key: value for key, value in merged.items() if value is not None}
        self.entries.append(Entry(began_s, time.time(), state, self.users))

    def record_users(self, began_s: float, users: frozenset[str]) -> None:
        self.entries.append(Entry(began_s, time.time(), self.state, users))

    def continue_from(self, state: State, users: frozenset[str]) -> None:
        """Records what a disaster or a repair has left, once that has been judged."""
        self.entries.append(Entry(time.time(), time.time(), state, users))

    def between(self, start_s: float, end_s: float = math.inf) -> list[Entry]:
        """Returns the entries that may have been the current one at a time in this span."""
        replaced_s = [each.ended_s for each in self.entries[1:]] + [math.inf]
        return [
            entry
            for entry, until_s in zip(self.entries, replaced_s, strict=True)
            if entry.began_s <= end_s and until_s >= start_s
        ]


def differences(found: State, expected: State) -> list[str]:
    """Returns a line for each key in which the states differ."""

    def show(value: Value | None) -> str:
        if isinstance(value, frozenset):
            return f"a hash of {len(value)} fields ({hash(value) % 1000})"
        return "absent" if value is None else repr(value)

    return [
        f"{key} is {show(found.get(key))}, and should be {show(expected.get(key))}"
        for key in sorted({*found, *expected})
        if found.get(key) != expected.get(key)
    ]


def require_equal(found: State, expected: State, when: str) -> None:
    wrong = differences(found, expected)
    assert not wrong, f"{when}:\n" + "\n".join(wrong)


def require_one_of(found: State, entries: list[Entry], when: str) -> None:
    """Requires a state that really existed, and so has each transaction whole or not at all."""
    closest = min(entries, key=lambda each: len(differences(found, each.state)))
    require_equal(found, closest.state, when)
