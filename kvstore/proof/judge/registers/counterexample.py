"""Shrinks the history of a non-linearizable key to the few operations that prove it."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Final

from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.registers.decide import SearchLimits, check_linearizable, never_stop
from kvstore.proof.judge.registers.register import RegisterEffect, effect_of
from kvstore.proof.judge.registers.search import RegisterVerdict

_CHECKS_MAX: Final = 2000
_DEPENDENTS_MAX: Final = 4
_POSITIONS_MAX: Final = 20_000
"""The search limit for one check. Removing one more operation is not worth a longer search."""


def find_counterexample(
    operations: Sequence[Operation], should_stop: Callable[[], bool] = never_stop
) -> tuple[tuple[Operation, ...], int]:
    """Returns a small counterexample from the `operations` of a non-linearizable register.

    Also returns the earliest time by which the responses conflict. Operations that had not
    returned by then are treated as having an unknown outcome.

    The counterexample is sorted by invocation time. It is minimal: it has no valid order,
    but removing any one operation would allow a valid order. A `cas` or delete may be
    included only because of its write, and not because of its condition.

    The result may be larger than necessary if the search reaches its effort limit, or if
    `should_stop` returns True, which ends the search early.
    """
    bounds = SearchLimits(_POSITIONS_MAX, should_stop)
    until_ns = _earliest_violation_ns(operations, bounds)
    shrinker = _Shrinker(operations, until_ns, bounds)
    shrinker.shrink()
    return tuple(sorted(shrinker.kept, key=lambda each: each.invoked_ns)), until_ns


def _as_known_at(operations: Sequence[Operation], at_ns: int) -> dict[int, Operation]:
    """Returns the history as it was known at `at_ns`, by position in `operations`.

    Operations that began later are left out, and those still in flight have an unknown outcome.
    """
    known: dict[int, Operation] = {}
    for position, operation in enumerate(operations):
        returned_ns = operation.returned_ns
        if operation.invoked_ns > at_ns:
            continue
        if returned_ns is None or returned_ns <= at_ns or operation.outcome is OpOutcome.FAIL:
            known[position] = operation
        else:
            known[position] = replace(
                operation,
                outcome=OpOutcome.UNKNOWN,
                returned_ns=None,
                output=None,
                applied=None,
                receipt=None,
            )
    return known


def _is_violation(operations: Sequence[Operation], at_ns: int, limits: SearchLimits) -> bool:
    """Returns whether the history, as it was known at `at_ns`, is proven non-linearizable."""
    known = list(_as_known_at(operations, at_ns).values())
    return check_linearizable(known, limits).verdict is RegisterVerdict.VIOLATION


def _earliest_violation_ns(operations: Sequence[Operation], limits: SearchLimits) -> int:
    """Returns the earliest time by which the history is invalid. It stays invalid afterwards."""
    moments = sorted({each.returned_ns for each in operations if each.returned_ns is not None})
    low, high = 0, len(moments) - 1
    while low < high and not limits.should_stop():
        middle = (low + high) // 2
        if _is_violation(operations, moments[middle], limits):
            high = middle
        else:
            low = middle + 1
    return moments[high]


def _unconditional(operation: Operation) -> Operation | None:
    """Returns the write without its condition, or None if it is not a conditional write."""
    if operation.outcome is OpOutcome.FAIL or operation.applied is False:
        return None
    if operation.op is OpKind.DELETE and operation.applied:
        return replace(operation, applied=None)
    if operation.op is OpKind.CAS and operation.input != operation.expected:
        kind = OpKind.DELETE if operation.input is None else OpKind.PUT
        return replace(operation, op=kind, expected=None, applied=None)
    return None


def _ends_by(operation: Operation, moment_ns: int) -> bool:
    return operation.returned_ns is not None and operation.returned_ns <= moment_ns


class _Shrinker:
    """Removes operations, large chunks first, as long as the history stays non-linearizable.

    Each removal must be sound: if the smaller history is invalid, the original must be too.

    A read can always be removed, because a valid history stays valid without it. A write
    can be removed only if no remaining operation can have seen its value, and no remaining
    operation requires the key to differ from some value, as a failed `cas` does. Such a
    write has no visible effect in a valid order, so that order stays valid without it.

    To make more writes removable, the shrinker first drops the conditions of operations:
    that a delete found its key, and the value that a `cas` expected. This is sound too,
    because a history that is invalid with fewer conditions is also invalid with more.
    """

    def __init__(
        self,
        operations: Sequence[Operation],
        until_ns: int,
        limits: SearchLimits,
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
        self._drop_conditions()
        self._try_removing(
            [position for position, effect in enumerate(self._effects()) if effect.avoids]
        )
        size = max(1, len(self._kept) // 2)
        while self._has_budget():
            before = len(self._kept)
            self._remove_chunks(size)
            if size > 1:
                size //= 2
            elif len(self._kept) == before:
                return

    def _drop_conditions(self) -> None:
        """Drops as many conditions as possible, first all at once and then in smaller batches."""
        size = len(self._kept)
        while size and self._has_budget():
            positions = [
                position for position, each in enumerate(self._kept) if _unconditional(each)
            ]
            for first in range(0, len(positions), size):
                self._try_dropping_conditions(positions[first : first + size])
            size = min(size, len(positions)) // 4

    def _try_dropping_conditions(self, positions: Sequence[int]) -> None:
        """Drops the conditions of the writes at `positions`, if the history stays invalid."""
        weakened = list(self._kept)
        for position in positions:
            weakened[position] = _unconditional(weakened[position]) or weakened[position]
        self._checks += 1
        if self._has_budget() and _is_violation(weakened, self._until_ns, self._limits):
            for position in positions:
                self._originals[id(weakened[position])] = self._kept[position]
            self._kept = weakened

    def _has_budget(self) -> bool:
        return self._checks < _CHECKS_MAX and not self._limits.should_stop()

    def _remove_chunks(self, size: int) -> None:
        """Tries to remove each chunk of `size` consecutive operations."""
        position = 0
        while position < len(self._kept) and self._has_budget():
            run = range(position, min(position + size, len(self._kept)))
            if not self._try_removing(run):
                position += size

    def _effects(self) -> list[RegisterEffect]:
        known = _as_known_at(self._kept, self._until_ns)
        return [effect_of(each) or RegisterEffect() for each in known.values()]

    def _try_removing(self, positions: Sequence[int]) -> bool:
        """Removes the operations at `positions` and their dependents, if the rest stays invalid.

        Returns whether anything was removed.
        """
        rest = self._without(positions)
        if len(rest) == len(self._kept):
            return False
        self._checks += 1
        if not _is_violation(rest, self._until_ns, self._limits):
            return False
        self._kept = rest
        return True

    def _is_unobserved_write(
        self,
        position: int,
        dependents: Sequence[int],
        effects: Sequence[RegisterEffect],
        removing: Collection[int],
    ) -> bool:
        """Returns whether the write at `position` can be removed while its readers are kept.

        `dependents` lists those readers: the operations that require the written value. The
        write can be removed if none of them can have read from it. That is so if each reader
        ended before the write began, or began after a later write that is kept. The last
        remaining write of a value is never removed without its readers, so that the
        counterexample shows where the value came from.
        """
        write, value = self._kept[position], effects[position].writes
        if write.returned_ns is None or len(dependents) > _DEPENDENTS_MAX:
            return False
        writers = [p for p, effect in enumerate(effects) if effect.writes == value]
        if all(writer in removing for writer in writers):
            return False
        for each in dependents:
            reader = self._kept[each]
            if reader.returned_ns is not None and reader.returned_ns < write.invoked_ns:
                continue
            if not any(
                effect.writes is not None
                and effect.requires is None  # else it might be removed with its source
                and between not in removing
                and self._kept[between].is_ok
                and write.returned_ns < self._kept[between].invoked_ns
                and _ends_by(self._kept[between], reader.invoked_ns - 1)
                for between, effect in enumerate(effects)
            ):
                return False
        return True

    def _without(self, positions: Sequence[int]) -> list[Operation]:
        """Returns the kept operations, minus those at `positions` and their dependents.

        An operation depends on another if it requires the value that the other wrote. Nothing
        is removed if the removal could make a valid history look invalid.
        """
        effects = self._effects()
        by_need: dict[object, list[int]] = {}
        for position, effect in enumerate(effects):
            if effect.requires is not None:
                by_need.setdefault(effect.requires, []).append(position)
        is_removed = [False] * len(effects)
        to_remove = list(positions)
        removing = set(positions)
        while to_remove:
            position = to_remove.pop()
            if not is_removed[position]:
                is_removed[position] = True
                dependents = by_need.get(effects[position].writes, ())
                if not self._is_unobserved_write(position, dependents, effects, removing):
                    to_remove.extend(dependents)
        removes_write = any(
            is_removed[position] and effect.writes for position, effect in enumerate(effects)
        )
        keeps_avoider = any(
            not is_removed[position] and effect.avoids for position, effect in enumerate(effects)
        )
        if removes_write and keeps_avoider:
            return self._kept
        return [each for position, each in enumerate(self._kept) if not is_removed[position]]
