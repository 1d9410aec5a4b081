"""The interface through which the core reads the log."""

from collections.abc import Sequence
from typing import Protocol

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.messages import Entry


class LogStorage(Protocol):
    """The host's copy of the log, including the entries of every `Ready` returned so far.

    An index outside [first_index - 1, last_index] raises IndexError. Calls never fail otherwise: a
    host that cannot read its log must stop.

    The host may compact the log (dissertation 5.1) at any time, up to the index that it has
    reported with `on_applied`. It must remember the term of the last compacted entry.
    """

    def first_index(self) -> Index:
        """Returns the first stored index, or last_index + 1 if the log is empty."""
        ...

    def last_index(self) -> Index:
        """Returns the last stored index, or first_index - 1 if the log is empty."""
        ...

    def term(self, index: Index) -> Term:
        """Returns the term of the entry at `index`, which may also be first_index - 1."""
        ...

    def entries(self, low: Index, high: Index, bytes_max: int) -> Sequence[Entry]:
        """Returns the entries in [low, high) that fit in `bytes_max` of payload, at least one."""
        ...

    def membership_entries(self, low: Index, high: Index) -> Sequence[Entry]:
        """Returns the few MEMBERSHIP entries in [low, high). Called once, at startup, and should
        not have to read all other entries."""
        ...
