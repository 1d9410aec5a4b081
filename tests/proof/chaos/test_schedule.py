"""The fault schedule, which depends only on the seed and on the time that is left."""

import math
from itertools import islice

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.faults import parse_fault_kinds
from kvstore.proof.chaos.faults.fault import FAULTS, ChaosStep, Fault
from kvstore.proof.chaos.faults.processes import Kill, LeaderKill, Pause
from kvstore.proof.chaos.schedule import draw_steps

NODES = ("n1", "n2", "n3")
ALL = tuple(FAULTS.values())


def rounds(seed: int, count: int = 100, kinds: tuple[type[Fault], ...] = ALL) -> list[ChaosStep]:
    return list(islice(draw_steps(seed, kinds, NODES, 1.2, lambda: math.inf), count))


def timed_run(
    seed: int,
    duration_s: float,
    faults: str = ",".join(FAULTS),
    fault_duration_s: float | None = None,
    slowdown: float = 1.0,
) -> list[tuple[ChaosStep, float]]:
    """Returns the steps of a run, each with the time that was left when it was drawn."""
    left_s, found = duration_s, []
    kinds = parse_fault_kinds(faults)
    schedule = draw_steps(seed, kinds, NODES, 1.2, lambda: left_s, fault_duration_s)
    for each in schedule:
        found.append((each, left_s))
        took_s = each.calm_s + each.duration_s + slowdown * each.kind.overhead_s(len(NODES))
        left_s = max(0.0, left_s - took_s)
    return found


def test_the_same_seed_gives_the_same_steps_and_another_seed_different_ones() -> None:
    assert rounds(7) == rounds(7)
    assert rounds(7) != rounds(8)


@pytest.mark.parametrize("duration_s", [0.1, 5, 30, 600])
def test_the_first_fault_kills_a_leader_however_short_the_run(duration_s: float) -> None:
    for seed in range(100):
        first, _ = timed_run(seed, duration_s)[0]
        assert first.kind is LeaderKill
        assert first.duration_s > 0
        assert first.calm_s + first.duration_s <= duration_s + 1e-9


@pytest.mark.parametrize("slowdown", [0.3, 1, 4])
@pytest.mark.parametrize("duration_s", [10, 30, 120])
def test_no_fault_starts_that_cannot_finish_in_time(duration_s: float, slowdown: float) -> None:
    for seed in range(100):
        run = timed_run(seed, duration_s, slowdown=slowdown)
        assert [each.number for each, _ in run] == list(range(1, len(run) + 1))
        for each, left_s in run:
            assert each.calm_s + each.duration_s + each.kind.overhead_s(3) <= left_s + 1e-9


def test_a_fault_that_does_not_fit_leaves_its_time_to_shorter_ones() -> None:
    for seed in range(100):
        kinds = [each.kind.name for each, _ in timed_run(seed, 30, "replace,loss,kill")]
        assert set(kinds) == {"kill"}
        assert len(kinds) >= 3


def test_long_runs_still_inject_every_kind() -> None:
    for seed in range(20):
        assert {each.kind for each, _ in timed_run(seed, 900)} == set(ALL)


def test_a_lasting_fault_is_shortened_to_fit_but_not_below_its_minimum() -> None:
    lengths = [each.duration_s for seed in range(100) for each, _ in timed_run(seed, 60, "loss")]
    assert len(lengths) == 100
    assert 45 <= min(lengths) <= max(lengths) < 50


@pytest.mark.parametrize("faults", ["replace", "vanish", "replace,drain"])
def test_a_run_that_is_too_short_for_all_of_its_faults_injects_one(faults: str) -> None:
    for seed in range(20):
        ((only, _),) = timed_run(seed, 10, faults)
        assert only.kind.name in faults
        assert only.calm_s + only.duration_s <= 10 + 1e-9


def test_a_given_fault_duration_is_kept_unless_the_whole_run_is_shorter() -> None:
    for seed in range(20):
        assert [each.duration_s for each, _ in timed_run(seed, 100, "kill,pause", 40)] == [40, 40]
        ((only, _),) = timed_run(seed, 60, "leader-kill,pause", 300)
        assert only.calm_s + only.duration_s == pytest.approx(60)


def test_every_fault_kind_occurs_once_before_any_repeats() -> None:
    drawn = [each.kind for each in rounds(3, 3 * len(ALL))]
    for first in range(0, len(drawn), len(ALL)):
        assert sorted(drawn[first : first + len(ALL)], key=ALL.index) == list(ALL)


def test_rounds_are_numbered_and_name_every_node_once() -> None:
    for number, each in enumerate(rounds(5), 1):
        assert each.number == number
        assert sorted(each.nodes) == list(NODES)
        assert each.duration_s >= 0
        assert each.calm_s > 0
        assert 0 <= each.strength < 1


def test_pauses_are_shorter_and_longer_than_an_election_timeout() -> None:
    holds_s = [each.duration_s for each in rounds(1, 60, (Pause,))]
    assert any(hold_s < 0.6 for hold_s in holds_s)
    assert any(hold_s > 1.2 for hold_s in holds_s)


def test_without_kinds_there_are_no_steps() -> None:
    assert rounds(1, kinds=()) == []


def test_parsing_fault_kinds_drops_duplicates_and_accepts_none() -> None:
    assert parse_fault_kinds("kill, pause,kill") == (Kill, Pause)
    assert parse_fault_kinds("kill; pause,") == (Kill, Pause)
    assert parse_fault_kinds("none") == ()


def test_an_unknown_fault_kind_is_rejected_with_the_valid_ones_listed() -> None:
    with pytest.raises(ConfigurationError, match=r"'flood'; it must be one of .*kill, "):
        parse_fault_kinds("kill,flood")
