"""Session guarantees: a client's session read sees all that the client has written or read."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from heapq import heappop, heappush
from math import inf
from typing import Final, NamedTuple

from kvstore.proof.judge.call import Feature, MixedCall
from kvstore.proof.judge.mixed.reads import KeyRead, reads_of
from kvstore.proof.judge.mixed.reference import RecordedCall
from kvstore.proof.judge.mixed.timeline import KeyState
from kvstore.proof.judge.mixed.writes import WriteTimelines
from kvstore.proof.judge.operation import Operation

_OUTSIDE_SESSIONS: Final = frozenset({Feature.BACKUP, Feature.WATCH})

_PartitionOrKey = int | bytes
"""A partition or a single key."""


class _SeenRevision(NamedTuple):
    """The highest revision of a partition or key that a client saw, and the call that saw it."""

    revision: int = 0
    operation: Operation | None = None


def check_sessions(
    calls: Sequence[RecordedCall], writes: WriteTimelines, anonymous: Mapping[int, KeyState]
) -> None:
    """Checks that no read returns older data than its client had already written or read.

    `calls` are the acknowledged calls, in order of invocation. `anonymous` covers the calls
    that consist of one delete or touch, and so write no value that identifies them. It maps
    the `id()` of each such call to the key state that the call produced. Raises
    Contradiction.
    """
    seen_revisions: dict[tuple[int, int], dict[_PartitionOrKey, _SeenRevision]] = defaultdict(
        lambda: defaultdict(_SeenRevision)
    )
    in_flight: list[tuple[int, int, list[tuple[_PartitionOrKey, int]]]] = []
    for number, (operation, call) in enumerate(calls):
        while in_flight and in_flight[0][0] < operation.invoked_ns:
            _, ended, seen = heappop(in_flight)
            witness, its_call = calls[ended]
            of_session = seen_revisions[witness.client, its_call.session]
            for scope, revision in seen:
                if revision > of_session[scope].revision:
                    of_session[scope] = _SeenRevision(revision, witness)
        if call.staleness_s is not None or _OUTSIDE_SESSIONS.intersection(call.features):
            continue
        if call.writes or call.refusal is not None:
            seen = list(_written_revisions(call, writes, anonymous))
        else:
            reads = reads_of(operation, call, writes)
            seen = [
                _check_session_read(each, seen_revisions[operation.client, call.session])
                for each in reads
            ]
        heappush(in_flight, (operation.returned_ns or 0, number, [*seen, *call.revisions.items()]))


def _written_revisions(
    call: MixedCall, writes: WriteTimelines, anonymous: Mapping[int, KeyState]
) -> Iterator[tuple[_PartitionOrKey, int]]:
    """Yields each partition or key that `call` wrote, with the revision of the write."""
    placed, state = writes.effect_of(call), anonymous.get(id(call))
    if state is not None and state.change is not None:
        yield state.change.partition, state.revision
    for change in () if placed is None else placed.changes:
        # Only reads of the transaction's keys wait until a cross-partition transaction is resolved.
        yield change.key if call.is_spread else change.partition, change.revision


def _check_session_read(
    read: KeyRead, seen_revisions: Mapping[_PartitionOrKey, _SeenRevision]
) -> tuple[_PartitionOrKey, int]:
    """Checks that a session read is no older than what its session had seen (`seen_revisions`).

    Returns the read's partition, and the oldest revision that explains the read. Raises
    Contradiction if there is none.
    """
    timeline, end_ns = read.timeline, read.operation.returned_ns or inf
    newest = max(
        seen_revisions[timeline.partition],
        seen_revisions[read.accesses[0].key],
        key=lambda x: x.revision,
    )
    first, end = timeline.at_revision(newest.revision).start, timeline.between(-inf, end_ns).stop
    position = next(read.matching_positions(range(first, end), end_ns), None)
    if position is None:
        period = f"since revision {newest.revision}, which the session had seen,"
        raise read.contradiction(range(first, end), period, newest.operation)
    return timeline.partition, timeline.states[position].revision
