"""Decides which faults a chaos run injects, from its seed and the time that it has left."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from kvstore.proof.chaos.faults.fault import ChaosStep, Fault
from kvstore.proof.chaos.faults.processes import LeaderKill

_CALM_S: Final = (0.5, 2.0)


def draw_steps(
    seed: int,
    kinds: Sequence[type[Fault]],
    nodes: Sequence[str],
    election_timeout_s: float,
    left_s: Callable[[], float],
    fault_duration_s: float | None = None,
) -> Iterator[ChaosStep]:
    """Yields one fault per step, until no kind can finish in the time that `left_s` returns.

    The first fault kills a leader, if `kinds` allows that. Each kind gets its turn before any kind
    repeats, and is skipped if it cannot finish in time. A run without any fault would prove
    nothing, so there is one step however short the run is.

    `fault_duration_s` replaces the drawn duration of every fault that can last.
    """
    random = Random(f"chaos {seed}")
    number = 0
    while kinds:
        shuffled = random.sample(list(kinds), len(kinds))
        if not number:
            shuffled.sort(key=lambda kind: kind is not LeaderKill)
        drawn = [_draw(random, kind, nodes, election_timeout_s) for kind in shuffled]
        number_before = number
        for step in drawn:
            fixed_s = fault_duration_s if step.kind.can_last else None
            fitted = _fit(step, left_s(), fixed_s)
            if fitted is None and not number and step.kind is LeaderKill:
                fitted = _cut_short(step, left_s(), fault_duration_s)
            if fitted is not None:
                number += 1
                yield replace(fitted, number=number)
        if not number:
            yield _cut_short(drawn[0], left_s(), fault_duration_s)
        if number == number_before:
            return


def _draw(
    random: Random, kind: type[Fault], nodes: Sequence[str], election_timeout_s: float
) -> ChaosStep:
    return ChaosStep(
        1,
        kind,
        tuple(random.sample(list(nodes), len(nodes))),
        duration_s=kind.draw_duration_s(random, election_timeout_s),
        calm_s=random.uniform(*_CALM_S),
        strength=random.random(),
    )


def _fit(step: ChaosStep, left_s: float, fixed_s: float | None) -> ChaosStep | None:
    """Returns `step` such that the cluster recovers within `left_s`, or None if it cannot.

    The fault lasts `fixed_s`, if given. Otherwise it may be shortened to the minimum of its kind.
    """
    spare_s = left_s - step.calm_s - step.kind.overhead_s(len(step.nodes))
    if spare_s < (fixed_s or min(step.duration_s, step.kind.duration_range_s[0])):
        return None
    return replace(step, duration_s=fixed_s or min(step.duration_s, spare_s))


def _cut_short(step: ChaosStep, left_s: float, fault_duration_s: float | None) -> ChaosStep:
    """Returns `step` such that its fault begins within `left_s`, and is healed by then."""
    calm_s = min(step.calm_s, left_s / 2)
    duration_s = (step.kind.can_last and fault_duration_s) or step.duration_s
    return replace(step, calm_s=calm_s, duration_s=min(duration_s, left_s - calm_s))
