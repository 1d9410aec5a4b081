"""The fast apply path, for puts, deletes and expiries, which do not need the old value."""

from struct import Struct
from typing import Final

from kvstore.cluster.ids import Index
from kvstore.codec.command import BODY_AT, Command, OperationKind
from kvstore.codec.record import HEADER, HEADER_BYTES, RECORD_FORMAT
from kvstore.codec.results import REVISIONS_AT, encode_results
from kvstore.codec.watch.events import events_of_command
from kvstore.server.storage.apply.header_cache import (
    ABSENT,
    SIZE_MASK,
    SIZES,
    PackedHeader,
    header_after_put,
    unpack_header,
)
from kvstore.server.storage.engine.engine import WriteBatch
from kvstore.server.storage.state.expiry import expiry_key
from kvstore.server.storage.state.partition_state import PartitionState

_PUT: Final = int(OperationKind.PUT)
_EXPIRE: Final = int(OperationKind.EXPIRE)
_U64: Final = Struct("<Q")


class SimpleWrites:
    """The fast apply path: writes puts, deletes and expiries directly to the engine batch.

    It needs only the headers of the records that it replaces, not their values.
    """

    __slots__ = (
        "_batch",
        "_engine_keys",
        "_headers",
        "_state",
        "clock_ms",
        "revision",
        "work_bytes",
    )

    def __init__(
        self,
        batch: WriteBatch,
        state: PartitionState,
        engine_keys: list[list[bytes]],
        headers: dict[bytes, PackedHeader],
    ) -> None:
        """Prepares to apply a run of log entries, and to write their changes to `batch`.

        `engine_keys` has one list of engine keys per entry. `headers` maps each of these keys
        to the header of its current record, and is updated in place.
        """
        self._batch = batch
        self._engine_keys = engine_keys
        self._headers = headers
        self._state = state
        self.revision = state.revision
        self.clock_ms = state.clock_ms
        self.work_bytes = 0

    def apply(self, command: Command, index: Index) -> bytes:
        """Applies `command`, the entry at `index`, and returns its encoded result.

        The command must contain only puts, deletes and expiries.
        """
        if command.is_timed:
            self.clock_ms = max(self.clock_ms, command.clock_ms)
        put, delete, pack = self._batch.put, self._batch.delete, HEADER.pack
        headers, revision, kinds = self._headers, self.revision, command.kinds
        revisions: list[int] = []
        added = resized = 0
        for position, key in enumerate(self._engine_keys[index - self._state.applied_index - 1]):
            kind, value = kinds[position], command.arguments[position]
            if kind == _PUT:
                revision += 1
                old, size = headers[key], HEADER_BYTES + len(value)
                version, create_revision, expiry_ms, new = header_after_put(old, revision, size)
                headers[key] = new
                if old:
                    resized += SIZES[new & SIZE_MASK] - SIZES[old & SIZE_MASK]
                else:
                    added += SIZES[new & SIZE_MASK]
                put(key, pack(RECORD_FORMAT, version, create_revision, revision, 0) + value)
                revisions.append(revision)
            else:
                version, _, expiry_ms, size = unpack_header(headers[key])
                is_early = kind == _EXPIRE and (
                    # The key has since got another TTL, or is gone.
                    expiry_ms != _U64.unpack(value)[0] or expiry_ms > self.clock_ms
                )
                if is_early or not version:
                    revisions.append(0)
                    continue
                revision += 1
                headers[key] = ABSENT
                delete(key, size)
                added -= size
                revisions.append(revision)
            if expiry_ms:
                delete(expiry_key(self._state.expiries.prefix, expiry_ms, command.keys[position]))
        if added or resized:
            self._batch.count_growth(added + resized, resized)
        self.revision = revision
        return encode_results(revisions)

    def events(self, command: Command, data: bytes, result: bytes) -> bytes:
        """Returns the watch events of `command`, given its bytes (`data`) and `result`."""
        return events_of_command(result[REVISIONS_AT:], data[BODY_AT:])

    def write(self, batch: WriteBatch) -> list[bytes]:
        """Does nothing, because `apply` has already written to the batch."""
        return []
