"""Tracks the configurations in a log, and which of them is in effect.

A configuration takes effect as soon as it is appended, whether or not it is committed (dissertation
4.1); otherwise two leaders could count quorums differently. If a conflict truncates it from the
log, the previous configuration takes effect again. All configurations from that of the applied
state onward are kept, because snapshots are taken of the applied state.

At startup the core takes the configuration of the applied state, and
`LogStorage.membership_entries` finds later ones, so no start reads the whole log.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import Index, MemberId
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import decode_configuration
from kvstore.cluster.raft.messages import Entry, EntryKind

_MEMBERSHIP: Final = EntryKind.MEMBERSHIP


class ConfigurationHistory:
    """The membership configurations in a log, from the applied one to the latest.

    `current` is the configuration in effect, and `current_index` is the index of its entry.
    After startup, however, `current_index` may be the applied index even if that entry is
    older.
    """

    __slots__ = ("_history", "current", "current_index", "has_older")

    def __init__(self, index: Index, configuration: Configuration) -> None:
        self.current = configuration
        self.current_index = index
        self.has_older = False
        """Whether superseded configurations are still held, to be released as entries
        are applied."""
        self._history: list[tuple[Index, Configuration]] = []
        self.reset(index, configuration)

    def reset(self, index: Index, configuration: Configuration) -> None:
        """Resets to the single `configuration` at `index`, as at startup or after a snapshot."""
        self._history = [(index, configuration)]
        self._update_current()

    def add(self, index: Index, configuration: Configuration) -> None:
        """Records that `configuration` was appended at `index`, which puts it into effect."""
        self._history.append((index, configuration))
        self._update_current()

    def add_from_entries(self, entries: Sequence[Entry]) -> None:
        """Records the configurations among the appended `entries`. The last one takes effect."""
        for entry in entries:
            if entry.kind is _MEMBERSHIP:
                try:
                    configuration = decode_configuration(entry.data)
                except ValueError as problem:
                    # Cannot happen: only leaders propose these entries, and they encode them.
                    raise InvariantViolation(
                        f"entry {entry.index} holds no configuration"
                    ) from problem
                self.add(entry.index, configuration)

    def truncate(self, first: int) -> None:
        """Drops the configurations from index `first` on. Applied entries are never truncated."""
        while self._history[-1][0] >= first:
            self._history.pop()
        self._update_current()

    def release(self, applied: int) -> None:
        """Forgets the configurations that were superseded at or below `applied`."""
        history = self._history
        while len(history) > 1 and history[1][0] <= applied:
            del history[0]
        self._update_current()

    def at(self, index: int) -> Configuration:
        """Returns the configuration in effect at `index`.

        `index` must not be below the index that was last passed to `release`.
        """
        return next(one for first, one in reversed(self._history) if first <= index)

    def may_be_voter(self, replica: MemberId, commit: int) -> bool:
        """Returns whether `replica` votes in the current configuration or in one that a truncation
        could restore (4.2.2).

        A replica whose removal is uncommitted may be the only one that can win an election: its log
        may be longer than those of the others, which still need its vote or its entries.
        """
        for index, configuration in reversed(self._history):
            if configuration.is_voter(replica):
                return True
            if index <= commit:
                return False
        return False

    def _update_current(self) -> None:
        self.current_index, self.current = self._history[-1]
        self.has_older = len(self._history) > 1
