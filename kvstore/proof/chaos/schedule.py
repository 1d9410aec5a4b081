"""Decides which faults a chaos run injects, from its seed and the time that it has left."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from kvstore.proof.chaos.faults.fault import ChaosRound, Fault
from kvstore.proof.chaos.faults.processes import LeaderKill

_CALM_S: Final = (0.5, 2.0)


def draw_rounds(
    seed: int,
    kinds: Sequence[type[Fault]],
    nodes: Sequence[str],
    election_timeout_s: float,
    left_s: Callable[[], float],
    fault_duration_s: float | None = None,
) -> Iterator[ChaosRound]:
    """Yields one fault per round, until no kind can finish in the time that `left_s` returns.

    The first fault kills a leader, if `kinds` allows that. Each kind gets its turn before any kind
    repeats, and is skipped if it cannot finish in time. A run without any fault would prove
    nothing, so there is one round however short the run is.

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
        for round_ in drawn:
            fixed_s = fault_duration_s if round_.kind.can_last else None
            fitted = _fit(round_, left_s(), fixed_s)
            if fitted is None and not number and round_.kind is LeaderKill:
                fitted = _cut_short(round_, left_s(), fault_duration_s)
            if fitted is not None:
                number += 1
                yield replace(fitted, number=number)
        if not number:
            yield _cut_short(drawn[0], left_s(), fault_duration_s)
        if number == number_before:
            return


def _draw(
    random: Random, kind: type[Fault], nodes: Sequence[str], election_timeout_s: float
) -> ChaosRound:
    return ChaosRound(
        1,
        kind,
        tuple(random.sample(list(nodes), len(nodes))),
        duration_s=kind.draw_duration_s(random, election_timeout_s),
        calm_s=random.uniform(*_CALM_S),
        strength=random.random(),
    )


def _fit(round_: ChaosRound, left_s: float, fixed_s: float | None) -> ChaosRound | None:
    """Returns `round_` such that the cluster recovers within `left_s`, or None if it cannot.

    The fault lasts `fixed_s`, if given. Otherwise it may be shortened to the minimum of its kind.
    """
    spare_s = left_s - round_.calm_s - round_.kind.overhead_s(len(round_.nodes))
    if spare_s < (fixed_s or min(round_.duration_s, round_.kind.duration_range_s[0])):
        return None
    return replace(round_, duration_s=fixed_s or min(round_.duration_s, spare_s))


def _cut_short(round_: ChaosRound, left_s: float, fault_duration_s: float | None) -> ChaosRound:
    """Returns `round_` such that its fault begins within `left_s`, and is healed by then."""
    calm_s = min(round_.calm_s, left_s / 2)
    duration_s = (round_.kind.can_last and fault_duration_s) or round_.duration_s
    return replace(round_, calm_s=calm_s, duration_s=min(duration_s, left_s - calm_s))
