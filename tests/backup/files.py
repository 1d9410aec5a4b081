"""Small backup files, made of plain dicts."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from kvstore.backup.file_format import BackupFooter, BackupHeader
from kvstore.backup.writer import BackupWriter
from kvstore.cluster.ids import Index, PartitionId, Term
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.backup import SectionStart, SectionVerifier, encode_rows
from kvstore.codec.record import encode_record
from kvstore.codec.routing import key_hash
from kvstore.security.access import Access, Role, TokenHash, User

Data = Mapping[bytes, bytes]
USERS = Access(
    4,
    [Role("app", (b"app/", b"\xff"), (b"",)), Role("root", is_admin=True)],
    [User("ada", ("app", "root"), (TokenHash("0123456789abcdef", bytes(32)),)), User("bob")],
)


def header(partitions: int) -> BackupHeader:
    return BackupHeader("c1", "0.1.0", 1_700_000_000_000, partitions, 3, 4096, 1 << 20)


def start(partition: int, revision: int = 7) -> SectionStart:
    return SectionStart(PartitionId(partition), Index(9), Term(2), revision)


def chunks_of(data: Data, partition: int, partitions: int, rows: int = 3) -> Iterator[bytes]:
    """Yields the rows of one partition in chunks of `rows`; at least one chunk."""
    keys = sorted(k for k in data if partition_of_hash(key_hash(k), partitions) == partition)
    for first in range(0, max(1, len(keys)), rows):
        some = keys[first : first + rows]
        yield encode_rows(some, [encode_record(data[key], 2, 3, 4) for key in some])


def write_section(
    writer: BackupWriter, partition: int, partitions: int, chunks: Iterable[bytes]
) -> None:
    tally = SectionVerifier(PartitionId(partition), partitions)
    writer.begin_section(start(partition))
    for rows in chunks:
        tally.add(rows)
        writer.write_rows(rows)
    writer.end_section(tally.end())


def write_file(
    path: Path,
    data: Data,
    partitions: int = 2,
    *,
    compress: bool = False,
    users: Access | None = None,
    is_snapshot: bool = False,
) -> BackupFooter:
    with BackupWriter(path, compress=compress) as writer:
        writer.write_header(
            replace(header(partitions), is_snapshot=is_snapshot, has_users=users is not None), users
        )
        for partition in range(partitions):
            chunks = chunks_of(data, partition, partitions)
            write_section(writer, partition, partitions, chunks)
        return writer.finish()
