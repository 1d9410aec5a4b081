"""Models the operations on one key as register steps that require, avoid or write a value.

| operation | requires | avoids | writes |
| --- | --- | --- | --- |
| get that read v | v | | |
| put v | | | v |
| delete | | | absent |
| delete that found a key | | absent | absent |
| delete that found none | absent | | |
| cas e → v that wrote | e | | v |
| cas e → v that did not write | | e | |

A step that certainly took effect (*certain*) must be placed between its invocation and its
deadline. A step with an unknown outcome (*optional*) may be placed at any time after its
invocation, or left out. Failed operations and reads without a response are ignored.

Three rules simplify the steps before any search, and each preserves the verdict:

1. **A value that was read was written.** If only one operation can have written it, and it is not
   the initial value, that operation took effect before its first reader ended (an optional step
   becomes certain). Its readers took effect after it was invoked.
2. **An optional write that no step requires is dropped**, unless some step avoids a value. In a
   valid order with that write, no step requires its value and none avoids the previous value, so
   the order is valid without it. Otherwise each write without a response, which stays pending
   forever, would double the search.
3. **Values that no step requires or avoids are merged**, since no step tells them apart.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome

RegisterValue = tuple[bytes | None]
"""A value of a register; (None,) means absent."""

ANY: Final = -1
"""A placeholder for a step that requires, avoids or writes no value."""
_ABSENT: Final[RegisterValue] = (None,)
_NEVER_NS: Final = 1 << 80


@dataclass(frozen=True, slots=True)
class RegisterEffect:
    """What an operation requires of a register, and what it writes there.

    The register must hold the value `requires`, and must not hold the value `avoids`. The
    operation then stores `writes`. A field is None if it does not apply.
    """

    requires: RegisterValue | None = None
    avoids: RegisterValue | None = None
    writes: RegisterValue | None = None


def effect_of(operation: Operation) -> RegisterEffect | None:
    """Returns the values that `operation` requires, excludes and writes in its register.

    Returns None if it neither changes nor reveals anything, such as a failed operation.
    """
    if operation.outcome is OpOutcome.FAIL:
        return None
    certain = operation.outcome is OpOutcome.OK
    written, expected = (operation.input,), (operation.expected,)
    effect: RegisterEffect | None = None
    match operation.op:
        case OpKind.GET if certain:
            effect = RegisterEffect(requires=(operation.output,))
        case OpKind.PUT:
            effect = RegisterEffect(writes=written)
        case OpKind.DELETE if operation.applied is None:
            effect = RegisterEffect(writes=_ABSENT)
        case OpKind.DELETE if operation.applied:
            effect = RegisterEffect(avoids=_ABSENT, writes=_ABSENT)
        case OpKind.DELETE:
            effect = RegisterEffect(requires=_ABSENT)
        case OpKind.CAS if certain and not operation.applied:
            effect = RegisterEffect(avoids=expected)
        case OpKind.CAS if written != expected:
            effect = RegisterEffect(requires=expected, writes=written)
        case OpKind.CAS if certain:
            effect = RegisterEffect(requires=expected)
    return effect


@dataclass(slots=True)
class RegisterSteps:
    """The operations (steps) on one register, as parallel lists.

    Those that certainly took effect come first, in order of invocation. Those with an unknown
    outcome follow.
    """

    operations: list[Operation]
    invoked: list[int]
    deadline: list[int]
    """The last moment at which the step can take effect."""
    requires: list[int]
    avoids: list[int]
    writes: list[int]
    certain_count: int
    """The number of steps that certainly took effect."""
    value_count: int
    """Values are numbered from 0 to `value_count` - 1; equal numbers are equal values."""
    initial: int
    """The number of the register's initial value."""

    def __len__(self) -> int:
        return len(self.operations)


@dataclass(slots=True)
class _RegisterStep:
    """One operation on a register, with its time bounds and the numbers of its values."""

    operation: Operation
    invoked: int
    deadline: int
    requires: int
    avoids: int
    writes: int
    is_certain: bool
    is_dropped: bool = False


class _StepsBuilder:
    """Builds and simplifies the search's model (steps) of the operations on one key."""

    def __init__(self) -> None:
        self._values: dict[RegisterValue, int] = {}
        self._initial = self._value_number(_ABSENT)
        self._steps: list[_RegisterStep] = []
        self._writers: list[list[_RegisterStep]] = []
        self._readers: list[list[_RegisterStep]] = []
        """The certain and optional steps, by the value that they require."""
        self._any_avoids = False

    def build(self, operations: Sequence[Operation]) -> RegisterSteps:
        for operation in operations:
            effect = effect_of(operation)
            if effect is not None:
                self._steps.append(self._step(operation, effect))
        self._writers = [[] for _ in self._values]
        self._readers = [[] for _ in self._values]
        for step in self._steps:
            if step.writes >= 0:
                self._writers[step.writes].append(step)
            if step.requires >= 0:
                self._readers[step.requires].append(step)
            self._any_avoids |= step.avoids >= 0
        self._bind_readers_to_writers()
        if not self._any_avoids:
            self._drop_unneeded_writes()
        self._merge_values()
        return self._finish()

    def _value_number(self, value: RegisterValue | None) -> int:
        """Returns the number of `value`, assigning the next one if it is new. None gives ANY."""
        return ANY if value is None else self._values.setdefault(value, len(self._values))

    def _step(self, operation: Operation, effect: RegisterEffect) -> _RegisterStep:
        returned = operation.returned_ns
        return _RegisterStep(
            operation,
            operation.invoked_ns,
            _NEVER_NS if returned is None else returned,
            self._value_number(effect.requires),
            self._value_number(effect.avoids),
            self._value_number(effect.writes),
            operation.outcome is OpOutcome.OK,
        )

    def _bind_readers_to_writers(self) -> None:
        """Narrows the time intervals of reads and writes until no interval changes.

        This applies to each value that only one operation writes. That write must take effect
        before any read of the value ends, and no such read can take effect before the write
        starts.
        """
        changed = list(range(len(self._values)))
        while changed:
            value = changed.pop()
            writers = self._writers[value]
            if value == self._initial or len(writers) != 1:
                continue
            writer = writers[0]
            readers = [step for step in self._readers[value] if step.is_certain]
            if not readers:
                continue
            deadline = min([step.deadline for step in readers])
            if not writer.is_certain or deadline < writer.deadline:
                writer.is_certain = True
                writer.deadline = min(writer.deadline, deadline)
                if writer.requires >= 0:
                    changed.append(writer.requires)
            for reader in readers:
                if reader.invoked < writer.invoked:
                    reader.invoked = writer.invoked
                    if reader.writes >= 0:
                        changed.append(reader.writes)

    def _drop_unneeded_writes(self) -> None:
        """Drops the writes of unknown outcome whose value no operation requires.

        Dropping a `cas` may make other writes unneeded.
        """
        optional = [step for step in reversed(self._steps) if not step.is_certain]
        needs = [len(readers) for readers in self._readers]
        unneeded = [step for step in optional if not needs[step.writes]]
        waiting: dict[int, list[_RegisterStep]] = {}
        for step in optional:
            waiting.setdefault(step.writes, []).append(step)
        while unneeded:
            step = unneeded.pop()
            step.is_dropped = True
            if step.requires >= 0:
                needs[step.requires] -= 1
                if not needs[step.requires]:
                    unneeded.extend(waiting.get(step.requires, ()))

    def _merge_values(self) -> None:
        """Renumbers the register's values, so that all irrelevant values become 0.

        A value is irrelevant if no operation requires the register to have it, or not to have
        it.
        """
        kept = [step for step in self._steps if not step.is_dropped]
        seen = sorted({value for s in kept for value in (s.requires, s.avoids) if value >= 0})
        number = {value: position for position, value in enumerate(seen, 1)}
        number[ANY] = ANY
        for step in kept:
            step.requires = number[step.requires]
            step.avoids = number[step.avoids]
            step.writes = number.get(step.writes, 0)
        self._initial = number.get(self._initial, 0)
        self._steps = kept

    def _finish(self) -> RegisterSteps:
        steps = sorted(self._steps, key=lambda step: (not step.is_certain, step.invoked))
        return RegisterSteps(
            operations=[step.operation for step in steps],
            invoked=[step.invoked for step in steps],
            deadline=[step.deadline for step in steps],
            requires=[step.requires for step in steps],
            avoids=[step.avoids for step in steps],
            writes=[step.writes for step in steps],
            certain_count=sum([step.is_certain for step in steps]),
            value_count=1 + max([max(s.requires, s.avoids, s.writes) for s in steps], default=0),
            initial=self._initial,
        )


def make_steps(operations: Sequence[Operation]) -> RegisterSteps:
    """Models the `operations` on one register, initially absent, as steps for the search."""
    return _StepsBuilder().build(operations)
