"""What the mirror states in a standby's backup mean for the restore of one prefix."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvstore.backup.increment_file import KeyChange
from kvstore.codec.record import encode_record
from kvstore.codec.text import to_cell
from kvstore.datatools.archive.table import BackupTable
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror.state import MirrorState, decode_state
from kvstore.datatools.mirror.stored_increment import stored_batches
from kvstore.errors import CorruptionError, InvalidArgument

_DANGER: Final = "so --replace would delete keys that the standby never had"


class SavedStandby:
    """The mirror states in a backup. The backup of any other cluster has none."""

    def __init__(self, prefix: bytes) -> None:
        """`prefix` is the prefix to restore."""
        self._prefix = prefix
        self._states: dict[bytes, MirrorState] = {}
        """By mirrored prefix."""

    def add_state(self, key: bytes, value: bytes) -> None:
        """Takes a state key of the backup."""
        if (state := decode_state(value)) is not None:
            self._states[key.removesuffix(STATE_KEY_SUFFIX)] = state

    def increments(self, table: BackupTable) -> Iterator[KeyChange]:
        """Yields the changes that take the standby to its mark. `table` has the stored chunks."""

        def read(key: bytes) -> bytes:
            if (record := table.get(key)) is None:
                raise CorruptionError(f"the backup lacks key {to_cell(key)} of a stored increment")
            return record.value

        for mirrored, state in self._overlapping().items():
            if state.has_whole_increment:
                for batch in stored_batches(mirrored + STATE_KEY_SUFFIX, state.stored_chunks, read):
                    for key, value, ttl_ms, _line in batch:
                        yield key, None if value is None else encode_record(value, 1, 0, 0, ttl_ms)

    def require_complete(self, cluster_id: str) -> None:
        """Raises InvalidArgument unless a key's absence from the backup shows that the key should
        be absent from the cluster `cluster_id`."""
        if any(state.copy_from is not None for state in self._overlapping().values()):
            raise InvalidArgument(
                f"the backup is of a standby whose full copy was incomplete, {_DANGER}:"
                " use another backup"
            )
        own = [each for each, state in self._states.items() if state.source == cluster_id]
        if own and not any(map(self._prefix.startswith, own)):
            raise InvalidArgument(
                f"the backup is of a standby of only the prefix {to_cell(own[0])}, {_DANGER}:"
                " give that prefix as --prefix"
            )

    def _overlapping(self) -> dict[bytes, MirrorState]:
        return {
            mirrored: state
            for mirrored, state in self._states.items()
            if mirrored.startswith(self._prefix) or self._prefix.startswith(mirrored)
        }
