"""Orders the versions of a register that transactions write, as far as possible.

Values are unique, so each read identifies its writer. A transaction that read one version and wrote
another replaced the first with the second. Only real time orders the other versions. The writer and
readers of a version all come before the next write. So a version precedes another if any of its
transactions ended before any of the other's began.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from math import inf

from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.serializability.graph import RW, TIMED, WR, WW, Graph
from kvstore.proof.judge.serializability.uses import KeyUses, Use


@dataclass(slots=True)
class Version:
    """A value that was written to a register, with its writer and the transactions that read it."""

    writer: Use
    readers: Sequence[Use]
    first_end_ns: float = inf
    first_to_end: int = -1
    last_begin_ns: int = -1
    last_to_begin: int = -1
    """`first_to_end` and `last_to_begin` are transaction numbers among `writer` and `readers`."""


Versions = dict[tuple[bytes, bytes], Version]
"""Versions by key and value."""


def order_register(of: KeyUses, graph: Graph, versions: Versions) -> list[Finding]:
    """Adds one register's dependencies to `graph`, and its versions to `versions`.

    Returns the anomalies that the register shows on its own, such as a lost update.
    """
    findings: list[Finding] = []
    readers: dict[bytes | None, list[Use]] = {}
    for use in of.uses:
        if use.has_read:
            readers.setdefault(use.found, []).append(use)
    writers = [use for use in of.uses if use.written]
    for value, of_value in list(readers.items()):
        stranger = None if value is None else of.stranger(value, of_value[0])
        if stranger is not None:
            findings.append(stranger)
            continue
        writer = None if value is None else of.writer_of(value)
        if writer is not None:
            for reader in of_value:
                graph.add(writer.transaction, reader.transaction, WR, of.key)
        honest, found = of.sort_out(value, of_value)
        findings.extend(found)
        readers[value] = honest
        # All versions follow the absent one. The successor of any other version is known only if
        # its writer read that version.
        following = writers if value is None else [each for each in honest if each.written]
        before = [(reader.transaction, RW) for reader in honest]
        graph.join(before, [each.transaction for each in following], of.key)
    of_key = [_version(of, writer, readers.get(writer.written[-1], ())) for writer in writers]
    for version in of_key:
        versions[of.key, version.writer.written[-1]] = version
    _order_by_time(of.key, of_key, graph)
    return findings


def _version(of: KeyUses, writer: Use, readers: Sequence[Use]) -> Version:
    version = Version(writer, readers)
    for use in (writer, *readers):
        transaction = of.transactions[use.transaction]
        if transaction.invoked_ns > version.last_begin_ns:
            version.last_begin_ns = transaction.invoked_ns
            version.last_to_begin = use.transaction
        if transaction.returned_ns is not None and transaction.returned_ns < version.first_end_ns:
            version.first_end_ns = transaction.returned_ns
            version.first_to_end = use.transaction
    return version


def _order_by_time(key: bytes, versions: Sequence[Version], graph: Graph) -> None:
    """Adds to `graph` the order between a register's `versions` that real time implies."""
    by_begin = sorted(versions, key=lambda version: version.last_begin_ns)
    begins_ns = [version.last_begin_ns for version in by_begin]
    for version in versions:
        first_later = bisect_right(begins_ns, version.first_end_ns)
        later = list(_next(version, by_begin, first_later))
        before = [(reader.transaction, RW | TIMED) for reader in version.readers]
        before.append((version.writer.transaction, WW | TIMED))
        graph.join(before, [each.writer.transaction for each in later], key)


def _next(version: Version, by_begin: Sequence[Version], place: int) -> Iterator[Version]:
    """Yields the versions that may directly follow `version` in real time.

    The candidates are `by_begin[place:]`. A candidate is left out if another one precedes it.
    """
    first_end_ns = inf
    for other in islice(by_begin, place, None):
        if other.last_begin_ns > first_end_ns:
            return
        if other is not version:
            yield other
            first_end_ns = min(first_end_ns, other.first_end_ns)
