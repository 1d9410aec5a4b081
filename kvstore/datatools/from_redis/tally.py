"""Counts what an import has done, and lists the keys that need the user's attention."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass(slots=True)
class Tally:
    """The counts of an import or a verification."""

    show_progress: Callable[[float, int], None]
    """Gets the number of the server's keys that are done, with and without unfinished ones."""
    show_key: Callable[[int, bytes, str], None]
    """Gets the database and the name of a key, and what is wrong with it."""
    done: int = 0
    copied: int = 0
    unchanged: int = 0
    deleted: int = 0
    listed: int = 0
    added: Counter[int] = field(default_factory=Counter)
    """How many keys of each database no earlier import had copied."""
    unfinished: dict[bytes, float] = field(default_factory=dict)
    """The share that is done of each large collection in progress."""
    overlapping: set[str] = field(default_factory=set)
    """The addresses from which imports have copied a key that this server has, too."""
    unrelated: set[str] = field(default_factory=set)
    """The addresses of other imported servers, whose keys were left alone."""

    def advance(self, keys: int = 0) -> None:
        """Counts `keys` as done. Without any, shows that the import is still working."""
        self.done += keys
        self.show_progress(self.done + sum(self.unfinished.values()), self.done)

    def advance_within(self, name: bytes, share: float) -> None:
        """Shows that `share` of the large collection `name` is done."""
        self.unfinished[name] = max(share, self.unfinished.get(name, 0))
        self.advance()

    def list_key(self, database: int, name: bytes, problem: str) -> None:
        """Reports a key in which the cluster differs from the server."""
        self.listed += 1
        self.show_key(database, name, problem)
