"""Matches each read to a state in its key's timeline.

Every response counts as a read: a value, an absent key, a failed condition, or a delete that found
nothing.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from math import inf
from typing import Final

from kvstore.codec.text import to_cell
from kvstore.proof.judge.call import AtomicScope, KeyAccess, MixedCall
from kvstore.proof.judge.mixed.authors import describe_change
from kvstore.proof.judge.mixed.model import ReplayResult, replay
from kvstore.proof.judge.mixed.schedule import Contradiction, LinearizationPoint, OrderConstraints
from kvstore.proof.judge.mixed.timeline import KeyTimeline
from kvstore.proof.judge.mixed.writes import WriteTimelines
from kvstore.proof.judge.operation import Operation

_SHOWN_MAX: Final = 5


@dataclass(frozen=True, slots=True)
class KeyRead:
    """What one call observed of a key that it did not change."""

    operation: Operation
    call: MixedCall
    timeline: KeyTimeline
    accesses: Sequence[KeyAccess]
    is_bystander: bool = False
    """Whether another key may have caused the call's refusal."""

    def matching_positions(self, positions: range, end_ns: float) -> Iterator[int]:
        """Yields the `positions` in the key's timeline whose state could explain this read.

        `end_ns` is the latest time at which the read can have happened.
        """
        timeline, call = self.timeline, self.call
        if timeline.partition in call.revisions:
            stated = timeline.at_revision(call.revisions[timeline.partition])
            positions = range(max(positions.start, stated.start), min(positions.stop, stated.stop))
        for position in positions:
            state = timeline.states[position]
            if state.hidden_ns <= end_ns and self._is_explained(
                replay(self.accesses, state.record)
            ):
                yield position

    def _is_explained(self, replayed: ReplayResult) -> bool:
        if self.is_bystander:
            return replayed.results_match
        if replayed.refusal is not self.call.refusal:
            return False
        if replayed.refusal is None:
            return replayed.results_match and not replayed.values
        return replayed.results_match or not self.call.is_strict

    def matches_between(self, start_ns: float, end_ns: float) -> bool:
        """Returns whether a state of the key between the two times explains this read."""
        positions = self.timeline.between(start_ns, end_ns)
        return next(self.matching_positions(positions, end_ns), None) is not None

    def contradiction(
        self, positions: range, period: str, *also: Operation | None
    ) -> Contradiction:
        """Returns the error for a response that matches none of the key's states at `positions`.

        `period` tells the reader of the message when the key had these states, such as "during
        the call". `also` lists further operations to show with the error.
        """
        states = [self.timeline.states[each] for each in islice(positions, _SHOWN_MAX)]
        key = to_cell(self.accesses[0].key)
        return Contradiction(
            f'no state of "{key}" {period} explains the answer',
            *(each.moment.operation for each in states),
            *also,
            self.operation,
            reasons=[
                f"possible: {'absent' if each.change is None else describe_change(each.change)}"
                for each in states
            ],
        )


def reads_of(operation: Operation, call: MixedCall, writes: WriteTimelines) -> list[KeyRead]:
    """Returns what `call` observed of each key that it used but did not change."""
    placed = writes.effect_of(call)
    changed = set() if placed is None else {each.key for each in placed.changes}
    return [
        KeyRead(operation, call, writes.timeline(key), accesses)
        for key, accesses in call.by_key().items()
        if key not in changed
    ]


def reads_of_refusal(
    operation: Operation, call: MixedCall, writes: WriteTimelines
) -> list[KeyRead]:
    """Returns what a refused call has observed at one moment: its reads, and the refusal too if
    only one key can have caused it."""
    reads, period = (
        reads_of(operation, call, writes),
        (operation.invoked_ns, operation.returned_ns or inf),
    )
    causes = [each for each in reads if each.matches_between(*period)]
    cause = causes[0] if len(causes) == 1 else None
    return [replace(each, is_bystander=each is not cause) for each in reads]


def check_count(operation: Operation, call: MixedCall, writes: WriteTimelines) -> None:
    """Raises Contradiction unless states of the keys during the call explain its count."""
    least, most, end_ns = 0, 0, operation.returned_ns or inf
    for timeline in map(writes.timeline, call.by_key()):
        states = [timeline.states[at] for at in timeline.between(operation.invoked_ns, end_ns)]
        exists = [each.value is not None for each in states if each.hidden_ns <= end_ns]
        least, most = least + all(exists), most + any(exists)
    if not least <= (call.count or 0) <= most:
        raise Contradiction(f"{least} to {most} keys existed during a count", operation)


def with_linearization_points(
    reads: Sequence[KeyRead], schedule: OrderConstraints
) -> Iterator[tuple[KeyRead, LinearizationPoint]]:
    """Yields a call's reads with their linearization points. Atomic reads share one point."""
    moments: dict[object, LinearizationPoint] = {}
    for read in reads:
        shared = {
            AtomicScope.CALL: None,
            AtomicScope.PARTITION: read.timeline.partition,
            AtomicScope.KEY: read.timeline,
        }[read.call.scope]
        if shared not in moments:
            moments[shared] = schedule.add(read.operation)
        yield read, moments[shared]


def constrain_reads(
    reads: Iterable[tuple[KeyRead, LinearizationPoint]],
) -> list[tuple[KeyRead, LinearizationPoint]]:
    """Constrains the linearization point of each read to the key states that explain it.

    The point must lie between the first and the last matching state. Returns the ambiguous reads:
    those with a non-matching state in between. Raises Contradiction.
    """
    ambiguous = []
    for read, moment in reads:
        timeline = read.timeline
        possible = timeline.between(moment.earliest_ns, moment.latest_ns)
        matching = list(read.matching_positions(possible, moment.latest_ns))
        if not matching:
            raise read.contradiction(possible, "during the call")
        moment.must_follow(timeline.states[matching[0]].moment)
        end = timeline.end_of(matching[-1])
        if end is not None:
            end.must_follow(moment)
        if matching[-1] - matching[0] >= len(matching):
            ambiguous.append((read, moment))
    return ambiguous


def check_any_matches(
    reads: Sequence[KeyRead], start_ns: float, end_ns: float, period: str
) -> None:
    """Raises Contradiction unless a key state between the two times matches one of `reads`.

    `period` names that period in the message, such as "during the call".
    """
    if not any(each.matches_between(start_ns, end_ns) for each in reads):
        raise reads[0].contradiction(reads[0].timeline.between(start_ns, end_ns), period)
