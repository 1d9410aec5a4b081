"""The search for a valid order of the operations (*steps*) on a register.

This is the algorithm of Wing and Gong (1993) with Lowe's memoization ("Testing for
linearizability", 2017), as in Porcupine. It *places* one step at a time at the end of the
order, choosing among those that began before any unplaced step ended, and backtracks when none
fits. It never searches twice from the same *position*: the set of placed steps and the
register's value. It keeps its own stack and counts positions, so that a limit on the search has
the same effect in every run. A step of unknown outcome is *optional*: it never ends, and need
not be placed.

Registers allow further pruning. None of these rules changes the verdict:

- **A step that changes nothing is placed as soon as it fits.** Moving it to the front of a
  valid order affects no other step.
- **A value that is still needed, and that no unplaced step writes, is not overwritten.**
- **Of steps with the same effect, only the one that ends first is tried.** Among optional
  steps, only the one that began first is tried. Any other step could be swapped with the chosen
  one.
- **A write that obstructs nothing is placed without trying others** (`_is_safe_to_place`).
- **Using up optional steps never helps.** If a position failed after some optional steps were
  placed, it also fails after those and further ones were placed (`_VisitedStates`).
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, unique
from typing import Final

from kvstore.proof.judge.operation import Operation
from kvstore.proof.judge.registers.register import ANY, RegisterSteps

_POLL_EVERY: Final = 1024


@unique
class RegisterVerdict(Enum):
    """Whether the operations on one register are linearizable."""

    LINEARIZABLE = "linearizable"
    VIOLATION = "violation"
    UNDECIDED = "undecided"
    """The search reached its limit."""


@dataclass(frozen=True, slots=True)
class SearchResult:
    """The result of checking one register for linearizability."""

    verdict: RegisterVerdict
    order: tuple[Operation, ...]
    """A valid order, if a search found one. Unneeded writes of unknown outcome are left out."""
    positions: int
    """The number of search states visited."""


class _VisitedStates:
    """The search states that are known to lead to no valid order.

    Each state is stored with the set of operations of unknown outcome that the search had
    included in the order when it reached that state.
    """

    __slots__ = ("_used",)

    def __init__(self) -> None:
        self._used: dict[tuple[int, int, int], list[int]] = {}

    def add(self, position: tuple[int, int, int], used: int) -> bool:
        """Records a search state. Returns False if it was reached before with a subset of `used`.

        `used` is a bit set of the operations of unknown outcome that the order so far includes.
        """
        known = self._used.setdefault(position, [])
        for earlier in known:
            if earlier & ~used == 0:
                return False
        known.append(used)
        return True


@dataclass(slots=True)
class _SearchFrame:
    """A search state to backtrack to, and the operations that remain to be tried from it."""

    base: int
    bits: int
    by_end: int
    value: int
    used: int
    placed: int
    untried: list[int]


class LinearizationSearch:
    """One search for a valid order of the operations (steps) on a register.

    The steps that certainly took effect are numbered in order of invocation. Two fields
    record which of them the search has placed in the order so far: all steps below `base`,
    and each step `base + i` for which bit i of `bits` is set.
    """

    __slots__ = (
        "_avoided",
        "_avoids_left",
        "_base",
        "_bits",
        "_by_end",
        "_by_end_at",
        "_certain_count",
        "_effects",
        "_has_optional_cas",
        "_needed",
        "_needed_optionally",
        "_optional_by_effect",
        "_placed",
        "_steps",
        "_used",
        "_value",
        "_writers",
    )

    def __init__(self, steps: RegisterSteps) -> None:
        self._steps = steps
        self._certain_count = steps.certain_count
        self._base = 0
        self._bits = 0
        # Certain steps by deadline, and the first of these that is not placed.
        self._by_end = sorted(range(steps.certain_count), key=lambda step: steps.deadline[step])
        self._by_end_at = 0
        self._value = steps.initial
        self._used = 0
        self._placed: list[int] = []
        # Unplaced steps by value: certain ones that require it, all that require it, those that
        # avoid it, and those that write it.
        self._needed = [0] * steps.value_count
        self._needed_optionally = [0] * steps.value_count
        self._avoided = [0] * steps.value_count
        self._avoids_left = 0
        self._writers = [0] * steps.value_count
        for step in range(len(steps)):
            self._update_counts(step, 1)
        self._effects = list(zip(steps.requires, steps.avoids, steps.writes, strict=True))
        # Optional steps grouped by effect, each group in order of invocation.
        self._optional_by_effect: dict[tuple[int, int, int], list[int]] = {}
        for step in range(steps.certain_count, len(steps)):
            self._optional_by_effect.setdefault(self._effects[step], []).append(step)
        self._has_optional_cas = any(requires >= 0 for requires, _, _ in self._optional_by_effect)

    def run(
        self, positions_max: int, should_stop: Callable[[], bool] = lambda: False
    ) -> SearchResult:
        """Searches for a linearization, and returns the verdict.

        Gives up with UNDECIDED after `positions_max` search states, or once `should_stop` returns
        True.
        """
        frames: list[_SearchFrame] = []
        seen = _VisitedStates()
        visited = 0
        while True:
            visited += 1
            if visited > positions_max or (visited % _POLL_EVERY == 0 and should_stop()):
                return SearchResult(RegisterVerdict.UNDECIDED, (), visited)
            pending = self._place_matching_reads()
            if pending is None:
                order = tuple([self._steps.operations[step] for step in self._placed])
                return SearchResult(RegisterVerdict.LINEARIZABLE, order, visited)
            if seen.add((self._base, self._bits, self._value), self._used):
                untried = self._candidates(pending)
                if untried:
                    frames.append(self._frame(untried))
            while frames and not frames[-1].untried:
                frames.pop()
            if not frames:
                return SearchResult(RegisterVerdict.VIOLATION, (), visited)
            self._backtrack_to(frames[-1])
            self._place(frames[-1].untried.pop())

    # Positions

    def _frame(self, untried: list[int]) -> _SearchFrame:
        return _SearchFrame(
            self._base,
            self._bits,
            self._by_end_at,
            self._value,
            self._used,
            len(self._placed),
            untried,
        )

    def _backtrack_to(self, frame: _SearchFrame) -> None:
        """Restores the search state of `frame`, undoing the steps placed since."""
        placed = self._placed
        while len(placed) > frame.placed:
            self._update_counts(placed.pop(), 1)
        self._base, self._bits, self._by_end_at = frame.base, frame.bits, frame.by_end
        self._value, self._used = frame.value, frame.used

    def _place(self, step: int) -> None:
        """Appends `step` to the order, and applies its write."""
        self._placed.append(step)
        self._update_counts(step, -1)
        if self._steps.writes[step] >= 0:
            self._value = self._steps.writes[step]
        if step < self._certain_count:
            self._bits |= 1 << (step - self._base)
        else:
            self._used |= 1 << (step - self._certain_count)

    def _update_counts(self, step: int, delta: int) -> None:
        """Adds `delta` to the counters for the values that `step` requires, avoids or writes.

        For each register value, these counters say how many operations (steps) that are not yet
        placed in the order require, avoid or write it.
        """
        steps = self._steps
        requires, avoids, writes = steps.requires[step], steps.avoids[step], steps.writes[step]
        if requires >= 0:
            self._needed_optionally[requires] += delta
            if step < self._certain_count:
                self._needed[requires] += delta
        if avoids >= 0:
            self._avoided[avoids] += delta
            self._avoids_left += delta
        if writes >= 0:
            self._writers[writes] += delta

    def _is_placed(self, step: int) -> bool:
        return step < self._base or bool(self._bits >> (step - self._base) & 1)

    def _place_matching_reads(self) -> list[int] | None:
        """Appends to the linearization every eligible read that matches the current value.

        Any operation that writes nothing counts as a read. Returns the candidates for the next
        position, among the operations that are known to have taken effect. Returns None if all
        operations known to have taken effect are already in the linearization.
        """
        steps = self._steps
        while True:
            # Shift out the trailing 1 bits.
            low = (~self._bits & (self._bits + 1)).bit_length() - 1
            self._base += low
            self._bits >>= low
            if self._base == self._certain_count:
                return None
            while self._is_placed(self._by_end[self._by_end_at]):
                self._by_end_at += 1
            pending = list(self._unplaced(steps.deadline[self._by_end[self._by_end_at]]))
            fitting = [step for step in pending if steps.writes[step] < 0 and self._fits(step)]
            if not fitting:
                return pending
            for step in fitting:
                self._place(step)

    def _unplaced(self, until: int) -> Iterator[int]:
        """Yields the operations that took effect, are not ordered yet, and began by `until`.

        They come in order of invocation.
        """
        base = self._base
        end = bisect_right(self._steps.invoked, until, base, self._certain_count)
        left = ~self._bits & ((1 << (end - base)) - 1)
        while left:
            lowest = left & -left
            yield base + lowest.bit_length() - 1
            left ^= lowest

    def _fits(self, step: int) -> bool:
        """Returns whether the register's current value meets the condition of `step`."""
        requires, avoids, _writes = self._effects[step]
        return requires in (ANY, self._value) and avoids != self._value

    # What to try

    def _candidates(self, pending: list[int]) -> list[int]:
        """Returns the writes that may come next in the order. The last one is to be tried first."""
        steps = self._steps
        deadline = steps.deadline
        by_effect: dict[tuple[int, int, int], int] = {}
        for step in pending:
            if steps.writes[step] >= 0 and self._fits(step) and self._may_overwrite(step):
                effect = self._effects[step]
                known = by_effect.get(effect)
                if known is None or deadline[step] < deadline[known]:
                    by_effect[effect] = step
        if not self._has_optional_cas and not any(
            requires >= 0 or avoids >= 0 for requires, avoids, _writes in by_effect
        ):
            for step in by_effect.values():
                if self._is_safe_to_place(step, pending):
                    return [step]
        until = deadline[self._by_end[self._by_end_at]]
        optional = [
            step
            for step in self._optional_candidates(until)
            if self._effects[step] not in by_effect and self._may_overwrite(step)
        ]
        certain = sorted(by_effect.values(), key=lambda step: -deadline[step])
        return [*reversed(optional), *certain]

    def _may_overwrite(self, step: int) -> bool:
        """Returns whether the write `step` may come next without destroying a needed value.

        It may come next if no other remaining operation needs the register's current value, or
        if a remaining write can restore that value.
        """
        value, writes = self._value, self._steps.writes[step]
        if writes == value or self._writers[value]:
            return True
        needed = self._needed[value]
        if step < self._certain_count and self._steps.requires[step] == value:
            needed -= 1
        return not needed

    def _is_safe_to_place(self, step: int, pending: list[int]) -> bool:
        """Returns whether the unconditional write `step` can come next without backtracking."""
        # Let `step` write v, and take any valid order of the remaining operations. Its first
        # operation is a write, since nothing else fits, and the caller has checked that this write
        # is unconditional. Suppose that no operation must see v, or that `step` is the last write
        # of v and only reads that can come now must see it. Then `step` and these reads can move to
        # the front, where the formerly first write overwrites v. The operations that followed
        # `step` now see the earlier value. None of them must see v, and none (as checked here) has
        # a condition that excludes the earlier value.
        steps = self._steps
        value = steps.writes[step]
        if self._needed_optionally[value]:
            if self._writers[value] != 1:
                return False
            requires, writes = steps.requires, steps.writes
            reads = sum([requires[each] == value and writes[each] < 0 for each in pending])
            if reads != self._needed_optionally[value]:
                return False
        if self._avoids_left:
            until = steps.deadline[step]
            for other in (*self._unplaced(until), *self._optional_candidates(until)):
                if steps.writes[other] >= 0 and self._avoided[steps.writes[other]]:
                    return False
        return True

    def _optional_candidates(self, until: int) -> Iterator[int]:
        """Yields the operations with an unknown outcome that are worth trying next.

        Only operations that began by the time `until` qualify. If several operations have the
        same effect, only the first one that is not yet in the order is considered.
        """
        steps = self._steps
        for (requires, avoids, writes), members in self._optional_by_effect.items():
            if requires not in (ANY, self._value) or avoids == self._value:
                continue
            if not self._needed_optionally[writes] and not self._avoids_left:
                continue
            for step in members:
                if not self._used >> (step - self._certain_count) & 1:
                    if steps.invoked[step] <= until:
                        yield step
                    break
