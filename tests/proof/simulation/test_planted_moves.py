"""The simulator finds bugs planted in the moves of replicas as nodes join and leave."""

import pytest

from kvstore.cluster.partition import planner
from kvstore.cluster.partition.moves import Move
from kvstore.proof.simulation import run as simulation
from kvstore.proof.simulation.config import FaultProfile
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.simulation.run import SimulationRun
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.server.control import moves
from tests.simulation.seeds import (
    first_failure,
    has_three_replicas,
    reports,
)


def has_a_spare_node(run: SimulationRun) -> bool:
    return run.config.any_settings.replicas < run.config.nodes <= 4


def test_deleting_data_that_the_group_still_needs_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The bug reports a move as finished before the group's configuration matches the map."""
    monkeypatch.setattr(moves, "_group_matches_map", lambda _replica, _info: True)
    assert (
        first_failure(PROFILES["elastic"], has_three_replicas).invariant == "let go before deleted"
    )


def test_a_drain_that_stalls_without_reporting_a_reason_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def nothing(*_arguments: object) -> tuple[Move, ...]:
        return ()

    check_convergence = SimulationRun._check_convergence

    def after_a_drain(run: SimulationRun, healthy: list[str]) -> None:
        cluster = run.cluster
        node = next(each for each in cluster.nodes if cluster.map.partitions_of(each.replica_id))
        cluster.operator.drain(node)
        run.kernel.run_until(run.kernel.now_ns + 5 * NS_PER_S)
        check_convergence(run, healthy)

    monkeypatch.setattr(SimulationRun, "_check_convergence", after_a_drain)
    monkeypatch.setattr(simulation, "_CONVERGENCE_S_MAX", 30.0)  # waiting longer gains nothing
    calm = FaultProfile("calm", (), elastic_share=1.0, upgrade_share=0.0)
    assert next(reports(calm, has_a_spare_node)).failure is None
    monkeypatch.setattr(planner, "_moves_from", nothing)
    assert next(reports(calm, has_a_spare_node)).failure.invariant == "rest"
