"""The fault schedule, which depends only on the seed."""

from __future__ import annotations

from itertools import islice

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.faults import parse_fault_kinds
from kvstore.proof.chaos.faults.fault import FAULTS, ChaosRound, Fault
from kvstore.proof.chaos.faults.processes import Kill, Pause
from kvstore.proof.chaos.rounds import draw_rounds

NODES = ("n1", "n2", "n3")
ALL = tuple(FAULTS.values())


def rounds(seed: int, count: int = 100, kinds: tuple[type[Fault], ...] = ALL) -> list[ChaosRound]:
    return list(islice(draw_rounds(seed, kinds, NODES, 1.2), count))


def test_the_same_seed_gives_the_same_rounds_and_another_seed_different_ones() -> None:
    assert rounds(7) == rounds(7)
    assert rounds(7) != rounds(8)


def test_the_schedule_of_a_seed_is_stable_across_releases() -> None:
    kinds = parse_fault_kinds(
        "kill,pause,leader-kill,leader-pause,partition,one-way,isolate,bridge,slow,drop,disk-full,"
        "restart-all,rolling-restart,wipe"
    )
    assert [(each.kind.name, each.nodes) for each in rounds(1, 3, kinds)] == [
        ("disk-full", ("n2", "n1", "n3")),
        ("leader-kill", ("n3", "n1", "n2")),
        ("rolling-restart", ("n1", "n3", "n2")),
    ]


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


def test_without_kinds_there_are_no_rounds() -> None:
    assert rounds(1, kinds=()) == []


def test_parsing_fault_kinds_drops_duplicates_and_accepts_none() -> None:
    assert parse_fault_kinds("kill, pause,kill") == (Kill, Pause)
    assert parse_fault_kinds("kill; pause,") == (Kill, Pause)
    assert parse_fault_kinds("none") == ()


def test_an_unknown_fault_kind_is_rejected_with_the_valid_ones_listed() -> None:
    with pytest.raises(ConfigurationError, match=r"'flood'; it must be one of .*kill, "):
        parse_fault_kinds("kill,flood")
