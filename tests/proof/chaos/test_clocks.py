"""The clock fault: how it skews clocks, on which nodes, and how it is healed."""

from pathlib import Path
from random import Random

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.faults import parse_fault_kinds, select_fault_kinds
from kvstore.proof.chaos.faults.fault import ChaosContext, ChaosStep
from kvstore.proof.chaos.faults.machines import MovedClocks, draw_clock_move
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.machine import NodeClocks
from kvstore.proof.chaos.moved_clock import MovedClock
from kvstore.proof.chaos.running_target import RunningTarget
from kvstore.proof.chaos.target import ChaosTarget, ClockMove
from tests.proof.chaos.fakes import FakeTarget

NODES = ("n3", "n1", "n2")
MOVES = [draw_clock_move(Random(number), 1.2) for number in range(2000)]


def scene(target: ChaosTarget, strength: float) -> ChaosContext:
    async def nobody() -> None:
        return None

    step = ChaosStep(1, MovedClocks, NODES, duration_s=0.0, calm_s=0.0, strength=strength)
    return ChaosContext(target, step, nobody, nobody, lambda _node, _state: None)


def test_monotonic_clocks_jump_ahead_by_some_election_timeouts_up_to_minutes() -> None:
    ahead_s = [move.ahead_s for move in MOVES if move.ahead_s]
    assert 2 * 1.2 <= min(ahead_s) < 3
    assert 200 < max(ahead_s) <= 300


def test_monotonic_clocks_either_jump_or_run_at_half_to_double_speed() -> None:
    rates = [move.rate for move in MOVES if move.rate != 1.0]
    assert 0.5 <= min(rates) < 0.6
    assert 1.8 < max(rates) <= 2.0
    assert all((move.rate == 1.0) != (move.ahead_s == 0.0) for move in MOVES)


def test_wall_clocks_jump_in_both_directions() -> None:
    wall_s = [move.wall_s for move in MOVES]
    assert min(wall_s) < -10_000
    assert max(wall_s) > 10_000
    assert 0.0 in wall_s


def test_a_clock_move_is_described_in_text() -> None:
    assert ClockMove(ahead_s=4.25, wall_s=-30).text() == "4.2 s ahead, wall clock -30 s"
    assert ClockMove(rate=0.5).text() == "at 0.50 of its rate"


async def test_the_clock_fault_hits_one_node_or_each_node_differently_and_is_healed() -> None:
    met = set()
    for number in range(20):
        target = FakeTarget()
        fault = MovedClocks(scene(target, number / 20))
        begun = await fault.begin()
        assert begun.targets in (NODES[:1], NODES)
        met.add(len(begun.targets))
        assert [node for node, _move in target.moves] == list(begun.targets)
        assert len({move for _node, move in target.moves}) == len(begun.targets)
        target.moves.clear()
        await fault.heal()
        assert target.moves == [(node, ClockMove()) for node in begun.targets]
    assert met == {1, 3}


async def test_the_same_step_moves_the_same_clocks_the_same_way() -> None:
    first, second = FakeTarget(), FakeTarget()
    for target in (first, second):
        await MovedClocks(scene(target, 0.7)).begin()
    assert first.moves == second.moves


def test_the_clock_fault_is_enabled_by_default_for_a_local_cluster() -> None:
    assert MovedClocks in select_fault_kinds(LocalTarget(), None)
    assert parse_fault_kinds("clock") == (MovedClocks,)


def test_the_clock_fault_is_refused_for_a_running_cluster() -> None:
    target = RunningTarget("127.0.0.1:1", owned=True, data_dir=None)
    with pytest.raises(
        ConfigurationError, match=r"clock cannot be injected here: .* clocks or data"
    ):
        select_fault_kinds(target, [MovedClocks])


def test_each_node_has_its_own_clock_file_which_is_removed_after_the_run(tmp_path: Path) -> None:
    clocks = NodeClocks()
    paths = clocks.create_files(NODES, tmp_path / "clocks")
    readers = {node: MovedClock(path) for node, path in paths.items()}
    clocks.move("n1", ClockMove(rate=1.5, wall_s=-2.0))
    assert [reader.state.rate_ppm for reader in readers.values()] == [
        *(1_000_000, 1_500_000, 1_000_000)
    ]
    assert readers["n1"].state.wall_offset_ns == -2_000_000_000
    clocks.remove()
    clocks.remove()
    assert not list(tmp_path.iterdir())
