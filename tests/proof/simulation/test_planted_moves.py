"""The simulator finds bugs planted in the moves of replicas as nodes join and leave."""

from __future__ import annotations

import pytest

from kvstore.cluster.partition import planner
from kvstore.cluster.partition.moves import Move
from kvstore.control import moves
from kvstore.proof.simulation import run
from tests.proof.simulation.test_planted_faults import failure_of


def test_deleting_data_that_the_group_still_needs_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The bug reports a move as finished before the group's configuration matches the map."""
    monkeypatch.setattr(moves, "_group_matches_map", lambda _replica, _info: True)
    assert failure_of("elastic", *range(3, 8)).invariant == "let go before deleted"


def test_a_drain_that_stalls_without_reporting_a_reason_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def nothing(*_arguments: object) -> tuple[Move, ...]:
        return ()

    monkeypatch.setattr(planner, "_moves_from", nothing)
    monkeypatch.setattr(run, "_CONVERGENCE_S_MAX", 30.0)  # nothing is gained by waiting for longer
    assert failure_of("elastic", *range(22, 26)).invariant == "rest"
