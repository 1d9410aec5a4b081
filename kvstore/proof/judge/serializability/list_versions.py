"""Orders the versions of a list that transactions append to, and derives dependencies.

The longest read shows the order of all observed appends. Every other read is a prefix of it, and so
a version of the list. Appends that were never read come after all observed ones.
"""

from collections.abc import Container, Iterator, Sequence

from kvstore.codec.text import to_cell
from kvstore.proof.judge.finding import Finding
from kvstore.proof.judge.lists import elements_of
from kvstore.proof.judge.operation import SEPARATOR
from kvstore.proof.judge.serializability.graph import RW, WR, WW, DependencyGraph
from kvstore.proof.judge.serializability.uses import KeyUse, KeyUses


def order_list(key_uses: KeyUses, graph: DependencyGraph) -> list[Finding]:
    """Adds the dependencies that one list reveals to `graph`.

    Returns the anomalies that the list shows on its own, such as a fork or a lost append.
    """
    reads = [use for use in key_uses.uses if use.has_read]
    longest = max(reads, key=_length, default=None)
    findings: list[Finding] = []
    elements = elements_of(None if longest is None else longest.found)
    if longest is not None:
        broken = [*_forks(key_uses, reads, longest), *_duplicates(key_uses, elements, longest)]
        if broken:
            return broken
        invalid_reads = [key_uses.invalid_read_finding(element, longest) for element in elements]
        findings = [invalid_read for invalid_read in invalid_reads if invalid_read is not None]
    return [*findings, *_add_dependencies(key_uses, elements, reads, graph)]


def _length(use: KeyUse) -> int:
    return len(use.found or b"")


def _forks(key_uses: KeyUses, reads: Sequence[KeyUse], longest: KeyUse) -> Iterator[Finding]:
    """Yields a finding for each read that is not a prefix of the `longest` read."""
    whole = longest.found or b""
    for read in reads:
        found = read.found or b""
        end = len(found)
        is_whole = end in (0, len(whole)) or whole[end : end + 1] == SEPARATOR
        if not (is_whole and whole.startswith(found)):
            detail = (
                f'neither of two reads of "{to_cell(key_uses.key)}" is the beginning of the other'
            )
            yield key_uses.finding("forked list", detail, read, longest)


def _duplicates(key_uses: KeyUses, elements: Sequence[bytes], read: KeyUse) -> Iterator[Finding]:
    if len(set(elements)) == len(elements):
        return
    seen: set[bytes] = set()
    for element in elements:
        if element in seen:
            detail = f'"{to_cell(element)}" is in "{to_cell(key_uses.key)}" more than once'
            yield key_uses.finding("duplicate", detail, key_uses.writers.get(element), read)
        seen.add(element)


def _add_dependencies(
    key_uses: KeyUses, elements: Sequence[bytes], reads: Sequence[KeyUse], graph: DependencyGraph
) -> list[Finding]:
    """Adds the dependencies of a list whose reads are all prefixes of `elements` to `graph`.

    Returns the findings for intermediate reads, lost updates and lost appends.
    """
    findings = []
    last: KeyUse | None = None
    """The most recent writer so far."""
    waiting: list[KeyUse] = []
    """The readers since that write, which precede the next writer."""
    for element, readers in zip((None, *elements), _reads_by_version(elements, reads), strict=True):
        writer = None if element is None else key_uses.writer_of(element)
        if writer is not None:
            _order_after_version(key_uses, graph, last, waiting, [writer])
            last, waiting = writer, []
        if not readers:
            continue
        if last is not None:
            for reader in readers:
                graph.add(last.transaction, reader.transaction, WR, key_uses.key)
        ordered_readers, found = key_uses.check_readers(element, readers)
        waiting.extend(ordered_readers)
        findings.extend(found)
    unread, lost = _unread_appends(key_uses, frozenset(elements), reads)
    _order_after_version(key_uses, graph, last, waiting, unread)
    return [*findings, *lost]


def _reads_by_version(elements: Sequence[bytes], reads: Sequence[KeyUse]) -> list[list[KeyUse]]:
    """Groups the reads by how many elements they saw."""
    versions: list[list[KeyUse]] = [[]]
    by_length = {0: versions[0]}
    end = -len(SEPARATOR)
    for element in elements:
        end += len(element) + len(SEPARATOR)
        by_length[end] = []
        versions.append(by_length[end])
    for read in reads:
        by_length[_length(read)].append(read)
    return versions


def _order_after_version(
    key_uses: KeyUses,
    graph: DependencyGraph,
    last: KeyUse | None,
    readers: Sequence[KeyUse],
    writers: Sequence[KeyUse],
) -> None:
    """Adds edges to `graph` that order `writers` after one version of a list.

    They come after `last`, which wrote that version, and after the version's `readers`.
    """
    before = [(reader.transaction, RW) for reader in readers]
    if last is not None:
        before.append((last.transaction, WW))
    graph.add_all_pairs(before, [writer.transaction for writer in writers], key_uses.key)


def _unread_appends(
    key_uses: KeyUses, known: Container[bytes], reads: Sequence[KeyUse]
) -> tuple[list[KeyUse], list[Finding]]:
    """Returns the appends whose elements no read saw, and findings for those that are lost.

    An unseen element is lost if some read began after the appending transaction had ended.
    Such an append is returned only as a finding.
    """
    unread, lost = [], []
    latest = max(
        reads, key=lambda read: key_uses.transactions[read.transaction].invoked_ns, default=None
    )
    for use in key_uses.uses:
        missing = next((element for element in use.written if element not in known), None)
        if missing is None:
            continue
        ended_ns = key_uses.transactions[use.transaction].returned_ns
        if (
            latest is None
            or ended_ns is None
            or ended_ns >= key_uses.transactions[latest.transaction].invoked_ns
        ):
            unread.append(use)
            continue
        detail = (
            f'"{to_cell(missing)}" was appended to "{to_cell(key_uses.key)}", and is not read later'
        )
        lost.append(key_uses.finding("lost append", detail, use, latest))
    return unread, lost
