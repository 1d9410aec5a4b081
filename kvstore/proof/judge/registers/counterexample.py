"""Shrinks the history of a non-linearizable key to the few operations that prove it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Final

from kvstore.proof.judge.operation import Ending, Kind, Operation
from kvstore.proof.judge.registers.decide import Limits, decide, never
from kvstore.proof.judge.registers.register import Effect, effect_of
from kvstore.proof.judge.registers.search import Verdict

_CHECKS_MAX: Final = 2000
_NEEDING_MAX: Final = 4
_POSITIONS_MAX: Final = 20_000
"""The search limit for one check. Removing one more operation is not worth a longer search."""


def find_counterexample(
    operations: Sequence[Operation], should_stop: Callable[[], bool] = never
) -> tuple[tuple[Operation, ...], int]:
    """Returns a small counterexample from the `operations` of a non-linearizable register.

    Also returns the earliest time by which the responses conflict. Operations that had not returned
    by then count as unknown.

    The counterexample is sorted by invocation. It has no valid order, but would have one without
    any of its operations, unless the effort limit was reached. For a `cas` or delete, only its
    write may matter, not its condition. Once `should_stop` returns True, the result so far is
    returned, which may be larger than necessary.
    """
    bounds = Limits(_POSITIONS_MAX, should_stop)
    until_ns = _first_wrong_answer(operations, bounds)
    shrinker = _Shrinker(operations, until_ns, bounds)
    shrinker.shrink()
    return tuple(sorted(shrinker.kept, key=lambda each: each.invoked_ns)), until_ns


def _as_known_at(operations: Sequence[Operation], at_ns: int) -> dict[int, Operation]:
    """Returns the history as it was known at `at_ns`, by position in `operations`.

    Operations that began later are left out, and those still in flight have an unknown outcome.
    """
    known: dict[int, Operation] = {}
    for place, operation in enumerate(operations):
        returned_ns = operation.returned_ns
        if operation.invoked_ns > at_ns:
            continue
        if returned_ns is None or returned_ns <= at_ns or operation.outcome is Ending.FAIL:
            known[place] = operation
        else:
            known[place] = replace(
                operation,
                outcome=Ending.UNKNOWN,
                returned_ns=None,
                output=None,
                applied=None,
                receipt=None,
            )
    return known


def _is_bad(operations: Sequence[Operation], at_ns: int, limits: Limits) -> bool:
    """Returns whether the history, as it was known at `at_ns`, is proven non-linearizable."""
    known = list(_as_known_at(operations, at_ns).values())
    return decide(known, limits).verdict is Verdict.VIOLATION


def _first_wrong_answer(operations: Sequence[Operation], limits: Limits) -> int:
    """Returns the earliest time by which the history is invalid. It stays invalid afterwards."""
    moments = sorted({each.returned_ns for each in operations if each.returned_ns is not None})
    low, high = 0, len(moments) - 1
    while low < high and not limits.should_stop():
        middle = (low + high) // 2
        if _is_bad(operations, moments[middle], limits):
            high = middle
        else:
            low = middle + 1
    return moments[high]


def _unconditional(operation: Operation) -> Operation | None:
    """Returns the write without its condition, or None if it is not a conditional write."""
    if operation.outcome is Ending.FAIL or operation.applied is False:
        return None
    if operation.op is Kind.DELETE and operation.applied:
        return replace(operation, applied=None)
    if operation.op is Kind.CAS and operation.input != operation.expected:
        kind = Kind.DELETE if operation.input is None else Kind.PUT
        return replace(operation, op=kind, expected=None, applied=None)
    return None


def _ends_by(operation: Operation, moment_ns: int) -> bool:
    return operation.returned_ns is not None and operation.returned_ns <= moment_ns


class _Shrinker:
    """Removes operations, large chunks first, as long as the remaining history stays invalid.

    A read can always be removed: a history that is valid with it is valid without it. A write can
    be removed only if no remaining operation can have seen its value or avoids any value. It then
    leaves no trace in a valid order, so if the rest is invalid without it, it was invalid with it.

    To reduce such dependencies, the shrinker first drops conditions: that a delete found its key,
    and what a `cas` expected. A history that is invalid with fewer conditions is invalid with more.
    """

    def __init__(
        self,
        operations: Sequence[Operation],
        until_ns: int,
        limits: Limits,
    ) -> None:
        self._kept = [each for each in operations if each.invoked_ns <= until_ns]
        self._originals: dict[int, Operation] = {}
        """The originals of operations whose condition was dropped, by id of the replacement."""
        self._until_ns = until_ns
        self._limits = limits
        self._checks = 0

    @property
    def kept(self) -> list[Operation]:
        """The remaining operations, in their original form."""
        return [self._originals.get(id(each), each) for each in self._kept]

    def shrink(self) -> None:
        """Reduces `kept` to the operations that are needed."""
        self._forget_conditions()
        self._try([place for place, effect in enumerate(self._effects()) if effect.avoids])
        size = max(1, len(self._kept) // 2)
        while self._may_go_on():
            before = len(self._kept)
            self._remove_runs(size)
            if size > 1:
                size //= 2
            elif len(self._kept) == before:
                return

    def _forget_conditions(self) -> None:
        """Drops as many conditions as possible, first all at once and then in smaller batches."""
        size = len(self._kept)
        while size and self._may_go_on():
            places = [place for place, each in enumerate(self._kept) if _unconditional(each)]
            for first in range(0, len(places), size):
                self._forget(places[first : first + size])
            size = min(size, len(places)) // 4

    def _forget(self, places: Sequence[int]) -> None:
        """Drops the conditions of the writes at `places`, if the history stays invalid."""
        less = list(self._kept)
        for place in places:
            less[place] = _unconditional(less[place]) or less[place]
        self._checks += 1
        if self._may_go_on() and _is_bad(less, self._until_ns, self._limits):
            for place in places:
                self._originals[id(less[place])] = self._kept[place]
            self._kept = less

    def _may_go_on(self) -> bool:
        return self._checks < _CHECKS_MAX and not self._limits.should_stop()

    def _remove_runs(self, size: int) -> None:
        """Tries to remove each chunk of `size` consecutive operations."""
        place = 0
        while place < len(self._kept) and self._may_go_on():
            run = range(place, min(place + size, len(self._kept)))
            if not self._try(run):
                place += size

    def _effects(self) -> list[Effect]:
        known = _as_known_at(self._kept, self._until_ns)
        return [effect_of(each) or Effect() for each in known.values()]

    def _try(self, places: Sequence[int]) -> bool:
        """Removes the operations at `places` and their dependents, if the rest stays invalid.

        Returns whether anything was removed.
        """
        rest = self._without(places)
        if len(rest) == len(self._kept):
            return False
        self._checks += 1
        if not _is_bad(rest, self._until_ns, self._limits):
            return False
        self._kept = rest
        return True

    def _is_nobodys_source(
        self,
        place: int,
        needing: Sequence[int],
        effects: Sequence[Effect],
        leaving: Collection[int],
    ) -> bool:
        """Returns whether the write at `place` can be removed without removing its value's readers.

        `needing` lists the operations that require the value. None of them can have read this write
        if each ended before the write, or follows a later write that is kept. The last remaining
        write of a value is never removed alone, so that the counterexample shows where the value
        came from.
        """
        write, value = self._kept[place], effects[place].writes
        if write.returned_ns is None or len(needing) > _NEEDING_MAX:
            return False
        writers = [p for p, effect in enumerate(effects) if effect.writes == value]
        if all(writer in leaving for writer in writers):
            return False
        for each in needing:
            reader = self._kept[each]
            if reader.returned_ns is not None and reader.returned_ns < write.invoked_ns:
                continue
            if not any(
                effect.writes is not None
                and effect.requires is None  # else it might be removed with its source
                and between not in leaving
                and self._kept[between].is_ok
                and write.returned_ns < self._kept[between].invoked_ns
                and _ends_by(self._kept[between], reader.invoked_ns - 1)
                for between, effect in enumerate(effects)
            ):
                return False
        return True

    def _without(self, places: Sequence[int]) -> list[Operation]:
        """Returns the kept operations without those at `places` and those that depend on them.

        Returns all kept operations if the removal could make a valid history look invalid.
        """
        effects = self._effects()
        by_need: dict[object, list[int]] = {}
        for place, effect in enumerate(effects):
            if effect.requires is not None:
                by_need.setdefault(effect.requires, []).append(place)
        gone = [False] * len(effects)
        going = list(places)
        leaving = set(places)
        while going:
            place = going.pop()
            if not gone[place]:
                gone[place] = True
                needing = by_need.get(effects[place].writes, ())
                if not self._is_nobodys_source(place, needing, effects, leaving):
                    going.extend(needing)
        writes_go = any(gone[place] and effect.writes for place, effect in enumerate(effects))
        avoids_stay = any(not gone[place] and effect.avoids for place, effect in enumerate(effects))
        if writes_go and avoids_stay:
            return self._kept
        return [each for place, each in enumerate(self._kept) if not gone[place]]
