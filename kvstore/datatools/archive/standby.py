"""What the mirror states in a standby's backup mean for a restore."""

from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Final

import xxhash

from kvstore import AsyncClient
from kvstore.backup.increment_file import KeyChange
from kvstore.backup.reader import BackupReader
from kvstore.codec.record import encode_record, record_value
from kvstore.codec.text import to_cell
from kvstore.datatools.archive.table import BackupTable, backup_table
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX, is_gateway_state
from kvstore.datatools.bulk.writer import BATCH_KEYS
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

    def __bool__(self) -> bool:
        return bool(self._states)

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


async def rewind_standby(client: AsyncClient, path: Path) -> bool:
    """Deletes what an earlier restore of a standby's backup has written after the rows of `path`,
    when it finished the mirror's increment. A restore can then be resumed.

    Returns False, and changes nothing, if the backup is of no standby, or if the cluster differs
    from it in any other way.
    """
    standby = SavedStandby(b"")
    with backup_table() as table, backup_table() as written, BackupReader.open(path) as reader:
        for chunk in reader.chunks():
            table.add(chunk)
            for key, record in chunk:
                if key.endswith(STATE_KEY_SUFFIX):
                    standby.add_state(key, record_value(record))
        if not standby:
            return False
        changes = standby.increments(table)
        written.add((_write_id(key, record_value(new)), new) for key, new in changes if new)
        async with aclosing(_other_values(client, table)) as found:
            async for key, value in found:
                state = decode_state(value) if key.endswith(STATE_KEY_SUFFIX) else None
                if not (state.is_promoting if state else written.get(_write_id(key, value))):
                    return False
        async with aclosing(_other_values(client, table)) as found:
            async for batch in _batched_keys(found):
                await client.delete_many(batch)
    return True


async def _other_values(
    client: AsyncClient, table: BackupTable
) -> AsyncGenerator[tuple[bytes, bytes]]:
    """Yields the keys and values of the cluster that `table` does not have."""
    async with aclosing(table.pairs(client, b"")) as pairs:
        async for key, saved, current in pairs:
            if (
                current
                and not is_gateway_state(key)
                and not (saved and saved.value == current.value)
            ):
                yield key, current.value


async def _batched_keys(rows: AsyncGenerator[tuple[bytes, bytes]]) -> AsyncGenerator[list[bytes]]:
    batch: list[bytes] = []
    async for key, _value in rows:
        batch.append(key)
        if len(batch) == BATCH_KEYS:
            yield batch
            batch = []
    yield batch


def _write_id(key: bytes, value: bytes) -> bytes:
    return key + xxhash.xxh3_128_digest(value)
