"""Writes and reads the file of one increment of a continuous backup
(docs/reference/format-backup.md).

```
file   prologue | mark frame | changes frame* | end frame
```
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from struct import Struct
from typing import BinaryIO, Final

import xxhash

from kvstore.backup import file_format
from kvstore.backup.file_format import FrameKind
from kvstore.backup.reader import FrameReader
from kvstore.cluster.watermarks import Watermark
from kvstore.codec.backup import CHUNK_BYTES
from kvstore.codec.byteslist import (
    CodecError,
    decode_list,
    decode_optional_list,
    encode_list,
    encode_optional_list,
)
from kvstore.codec.record import record_expiry_ms

_FORMAT: Final = 3
_U64: Final = Struct("<Q")
_WATERMARK: Final = Struct("<QQQ")
_LENGTHS_BYTES: Final = 8

KeyChange = tuple[bytes, bytes | None]
"""A key with its encoded record, or with None if the key is absent. The record's expiry is a time
on its partition's clock."""
Witnesses = Sequence[tuple[bytes, int]]
"""A few recently written keys with their revisions, whose loss reveals a rollback."""


@dataclass(frozen=True, slots=True)
class StoredMark:
    """Describes the state of the cluster to which an increment leads."""

    cluster_id: str
    recovery: int
    """Identifies the cluster's latest recovery; 0 if there was none."""
    revisions: tuple[int, ...]
    clocks_ms: tuple[int, ...]
    time_ms: int
    """The Unix time on the clock of `kvstore backup`. The state has no write that began later."""
    follows: str
    """The `fingerprint` of the mark before this one; empty at the start of a chain."""

    @property
    def fingerprint(self) -> str:
        """A hash of this mark and, through `follows`, of all earlier marks of its chain."""
        return xxhash.xxh3_64_hexdigest(_encode_mark(self))


class IncrementWriter:
    """Writes one increment into an open file. All methods may raise OSError."""

    def __init__(self, file: BinaryIO, mark: StoredMark) -> None:
        self._file = file
        self._digest = xxhash.xxh3_64()
        self._pending: list[KeyChange] = []
        self._pending_bytes = 0
        self._write(file_format.encode_prologue(_FORMAT))
        self._write_frame(FrameKind.MARK, _encode_mark(mark))

    def add(self, changes: Iterable[KeyChange]) -> None:
        """Adds `changes`. An increment has each key at most once."""
        for key, record in changes:
            size = len(key) + len(record or b"") + _LENGTHS_BYTES
            if self._pending_bytes + size > CHUNK_BYTES:
                self._write_pending()
            self._pending.append((key, record))
            self._pending_bytes += size

    def finish(
        self, witnesses: Witnesses = (), watermarks: Mapping[int, Watermark] | None = None
    ) -> None:
        """Completes the increment. `watermarks` are those of the nodes' logs, by replica id."""
        self._write_pending()
        listed = encode_list([_U64.pack(revision) + key for key, revision in witnesses])
        for replica, each in (watermarks or {}).items():
            listed += _WATERMARK.pack(replica, each.run, each.batch)
        self._write_frame(FrameKind.INCREMENT_END, _U64.pack(self._digest.intdigest()) + listed)

    def _write_pending(self) -> None:
        if self._pending:
            keys, records = zip(*self._pending, strict=True)
            self._write_frame(FrameKind.CHANGES, encode_list(keys) + encode_optional_list(records))
            self._pending, self._pending_bytes = [], 0

    def _write_frame(self, kind: FrameKind, payload: bytes) -> None:
        self._write(file_format.encode_frame(kind, payload, compress=True))

    def _write(self, data: bytes) -> None:
        self._file.write(data)
        self._digest.update(data)


class IncrementReader(FrameReader):
    """Reads an increment once, sequentially. Raises the same errors as BackupReader."""

    def __init__(self, file: BinaryIO, name: str) -> None:
        """Reads the mark."""
        super().__init__(file, name)
        self.witnesses: Witnesses = ()
        """Set once all chunks have been read."""
        self.watermarks: dict[int, Watermark] = {}
        """Set together with `witnesses`. Releases up to 0.16.0 stored none."""
        kind, payload, frame = self._read_frame()
        self._digest.update(frame)
        self.fingerprint = xxhash.xxh3_64_hexdigest(payload)
        """The fingerprint of `mark`, which costs less than that property."""
        try:
            if kind is not FrameKind.MARK:
                raise CodecError("there is no mark")
            self.mark = _decode_mark(payload)
        except CodecError as problem:
            raise self._damaged(file_format.PROLOGUE_BYTES, str(problem)) from problem

    def chunks(self, containing: bytes = b"") -> Iterator[list[KeyChange]]:
        """Yields the changes in batches. The whole file is verified only after the last batch.

        Skips the batches in which the bytes `containing` do not occur.
        """
        while True:
            at = self.position_bytes
            kind, payload, frame = self._read_frame()
            try:
                if kind is FrameKind.INCREMENT_END:
                    self._read_end(payload)
                    return
                if kind is not FrameKind.CHANGES:
                    raise CodecError(f"a {kind.name} frame is out of order")
                changes = _decode_changes(payload) if containing in payload else []
            except CodecError as problem:
                raise self._damaged(at, str(problem)) from problem
            self._digest.update(frame)
            if changes:
                yield changes

    def _read_end(self, payload: bytes) -> None:
        if not payload.startswith(_U64.pack(self._digest.intdigest())) or self._file.read(1):
            raise CodecError("the end does not match the file's contents")
        listed, position = decode_list(payload, _U64.size)
        if (len(payload) - position) % _WATERMARK.size:
            raise CodecError("a watermark is incomplete")
        for replica, run, batch in _WATERMARK.iter_unpack(payload[position:]):
            self.watermarks[replica] = Watermark(run, batch)
        self.witnesses = [
            (each[_U64.size :], int.from_bytes(each[: _U64.size], "little")) for each in listed
        ]


def _encode_mark(mark: StoredMark) -> bytes:
    return json.dumps(asdict(mark), separators=(",", ":")).encode()


def _decode_mark(data: bytes) -> StoredMark:
    try:
        fields = json.loads(data)
        numbers = {name: tuple(map(int, fields[name])) for name in ("revisions", "clocks_ms")}
        return StoredMark(**{**fields, **numbers})
    except (ValueError, LookupError, TypeError) as problem:
        raise CodecError(f"the mark does not follow its format: {problem}") from problem


def _decode_changes(data: bytes) -> list[KeyChange]:
    keys, position = decode_list(data)
    records, position = decode_optional_list(data, position)
    if position != len(data) or len(keys) != len(records):
        raise CodecError("the lists of changes differ in length or are followed by more bytes")
    for record in records:
        if record is not None:
            record_expiry_ms(record)  # raises CodecError unless it is a record
    return list(zip(keys, records, strict=True))
