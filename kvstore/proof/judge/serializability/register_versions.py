"""Orders the versions of a register that transactions write, as far as possible.

Values are unique, so each read identifies its writer. If a transaction read one version and
wrote another, the version that it wrote directly follows the version that it read.

All other versions can be ordered only by real time. The writer and the readers of a version all
come before the next write. So version A precedes version B if a transaction that wrote or read
A ended before the start of a transaction that wrote or read B.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from math import inf

from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.serializability.graph import RW, TIMED, WR, WW, DependencyGraph
from kvstore.proof.judge.serializability.uses import KeyUse, KeyUses


@dataclass(slots=True)
class RegisterVersion:
    """A value that was written to a register, with its writer and the transactions that read it."""

    writer: KeyUse
    readers: Sequence[KeyUse]
    first_end_ns: float = inf
    first_to_end: int = -1
    last_begin_ns: int = -1
    last_to_begin: int = -1
    """`first_to_end` and `last_to_begin` are transaction numbers among `writer` and `readers`."""


RegisterVersions = dict[tuple[bytes, bytes], RegisterVersion]
"""Versions by key and value."""


def order_register(
    key_uses: KeyUses, graph: DependencyGraph, versions: RegisterVersions
) -> list[Finding]:
    """Adds one register's dependencies to `graph`, and its versions to `versions`.

    Returns the anomalies that the register shows on its own, such as a lost update.
    """
    findings: list[Finding] = []
    readers: dict[bytes | None, list[KeyUse]] = {}
    for use in key_uses.uses:
        if use.has_read:
            readers.setdefault(use.found, []).append(use)
    writers = [use for use in key_uses.uses if use.written]
    for value, of_value in list(readers.items()):
        invalid_read = None if value is None else key_uses.invalid_read_finding(value, of_value[0])
        if invalid_read is not None:
            findings.append(invalid_read)
            continue
        writer = None if value is None else key_uses.writer_of(value)
        if writer is not None:
            for reader in of_value:
                graph.add(writer.transaction, reader.transaction, WR, key_uses.key)
        ordered_readers, found = key_uses.check_readers(value, of_value)
        findings.extend(found)
        readers[value] = ordered_readers
        # All versions follow the absent one. The successor of any other version is known only if
        # its writer read that version.
        following = writers if value is None else [each for each in ordered_readers if each.written]
        before = [(reader.transaction, RW) for reader in ordered_readers]
        graph.add_all_pairs(before, [each.transaction for each in following], key_uses.key)
    of_key = [_version(key_uses, writer, readers.get(writer.written[-1], ())) for writer in writers]
    for version in of_key:
        versions[key_uses.key, version.writer.written[-1]] = version
    _order_by_time(key_uses.key, of_key, graph)
    return findings


def _version(key_uses: KeyUses, writer: KeyUse, readers: Sequence[KeyUse]) -> RegisterVersion:
    version = RegisterVersion(writer, readers)
    for use in (writer, *readers):
        transaction = key_uses.transactions[use.transaction]
        if transaction.invoked_ns > version.last_begin_ns:
            version.last_begin_ns = transaction.invoked_ns
            version.last_to_begin = use.transaction
        if transaction.returned_ns is not None and transaction.returned_ns < version.first_end_ns:
            version.first_end_ns = transaction.returned_ns
            version.first_to_end = use.transaction
    return version


def _order_by_time(key: bytes, versions: Sequence[RegisterVersion], graph: DependencyGraph) -> None:
    """Adds to `graph` the order between a register's `versions` that real time implies."""
    by_begin = sorted(versions, key=lambda version: version.last_begin_ns)
    begins_ns = [version.last_begin_ns for version in by_begin]
    for version in versions:
        first_later = bisect_right(begins_ns, version.first_end_ns)
        later = list(_direct_successors(version, by_begin, first_later))
        before = [(reader.transaction, RW | TIMED) for reader in version.readers]
        before.append((version.writer.transaction, WW | TIMED))
        graph.add_all_pairs(before, [each.writer.transaction for each in later], key)


def _direct_successors(
    version: RegisterVersion, by_begin: Sequence[RegisterVersion], position: int
) -> Iterator[RegisterVersion]:
    """Yields the versions that may directly follow `version` in real time.

    The candidates are `by_begin[position:]`. A candidate is left out if another one precedes it.
    """
    first_end_ns = inf
    for other in islice(by_begin, position, None):
        if other.last_begin_ns > first_end_ns:
            return
        if other is not version:
            yield other
            first_end_ns = min(first_end_ns, other.first_end_ns)
