"""Searches for a serial order of concurrent steps, in which each gets its result from a dict."""

from collections.abc import Callable, Hashable, Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from kvstore.proof.judge.finding import Violation

State = dict[Hashable, Any]
"""The values must be hashable. An absent key has no entry."""
Effect = Callable[[State], State | None]
"""Returns a step's writes, with None for a delete. Returns None if the step cannot have got its
result from this state."""

STATES_MAX = 200_000
_SHOWN_STEPS = 12


@dataclass(eq=False)
class Step:
    """Takes effect at one moment between two times. Without an end, it may never take effect."""

    text: str
    start_s: float
    end_s: float
    effect: Effect
    after: Step | None = None
    """A step that precedes this one although their times overlap, as in a pipeline."""
    unless_before: Step | None = None
    """If given, this step precedes that one or never takes effect. It needs the same end."""

    def __str__(self) -> str:
        end = "?" if self.end_s == inf else f"{self.end_s:.4f}"
        return f"{self.start_s:9.4f} to {end:<8} {self.text}"


def sees(reads: State, writes: State | None = None) -> Effect:
    """Returns the effect of a step that has seen `reads`, with None for an absent key."""

    def effect(state: State) -> State | None:
        fits = all(state.get(key) == value for key, value in reads.items())
        return (writes or {}) if fits else None

    return effect


def check_serial_order(steps: Sequence[Step]) -> None:
    """Raises Violation unless `steps` have an order that fits their times and their results."""
    search = _Search()
    if not search.extend((), tuple(sorted(steps, key=lambda step: step.end_s)), {}):
        raise Violation("serial order", search.explanation())


class _Search:
    """A depth-first search that visits each state once for each set of remaining steps."""

    def __init__(self) -> None:
        self._visited: set[Hashable] = set()
        self._furthest: tuple[tuple[Step, ...], tuple[Step, ...], State] | None = None

    def extend(self, order: tuple[Step, ...], left: tuple[Step, ...], state: State) -> bool:
        """Returns whether the steps `left`, sorted by their ends, can follow `order`."""
        if not left or left[0].end_s == inf:
            return True
        point = left, frozenset(state.items())
        if point in self._visited or len(self._visited) >= STATES_MAX:
            return False
        self._visited.add(point)
        if self._furthest is None or left[0].end_s > self._furthest[1][0].end_s:
            self._furthest = order, left, state
        for step, writes in _choices(left, state):
            rest = tuple([each for each in left if each is not step])
            changed = {key: value for key, value in (state | writes).items() if value is not None}
            if self.extend((*order, step), rest, changed):
                return True
        return False

    def explanation(self) -> str:
        order, left, state = self._furthest
        is_complete = len(self._visited) < STATES_MAX
        lines = [
            "no order explains this step:" if is_complete else "the search gave up at this step:",
            left[0],
            "The order that gets furthest ends with:",
            *order[-_SHOWN_STEPS:],
            f"The state is then {state}. These steps may also come next:",
            *[each for each in _ready(left) if each is not left[0]],
        ]
        return "\n".join(map(str, lines))


def _ready(left: tuple[Step, ...]) -> Iterator[Step]:
    first_end_s = left[0].end_s
    held_up = {each.unless_before for each in left}
    return (
        each
        for each in left
        if each.start_s <= first_end_s and each.after not in left and each not in held_up
    )


def _choices(left: tuple[Step, ...], state: State) -> list[tuple[Step, State]]:
    choices = []
    for step in _ready(left):
        if writes := step.effect(state):
            choices.append((step, writes))
        elif writes is not None and step.end_s < inf and step.unless_before is None:
            return [(step, writes)]  # a read that fits now gains nothing by waiting
        if step.unless_before is not None and step.unless_before.start_s <= left[0].end_s:
            choices.append((step, {}))
    return choices
