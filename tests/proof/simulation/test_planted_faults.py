"""The simulator finds bugs that are planted in the components that it runs."""

from collections.abc import Mapping
from dataclasses import replace
from random import Random

import pytest

from kvstore.cluster import scrub
from kvstore.cluster.ids import GroupId, Index, ReplicaId, group_of
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.messages import Entry
from kvstore.codec.peer.host_messages import ROW_LENGTH
from kvstore.proof.simulation.checkers import Violation, all_checkers, states
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.simulation.fingerprint import fingerprint
from kvstore.proof.simulation.run import SimulationRun
from kvstore.proof.simulation.runtime.disk import MemoryFile
from kvstore.proof.simulation.runtime.engine import SilentDamage
from kvstore.proof.simulation.runtime.trace import RunFailure
from kvstore.server.replica.host import Host
from kvstore.server.replica.proposer import Proposer
from kvstore.server.replica.reads.leadership_checks import LeadershipChecks
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus
from kvstore.server.replica.scrub import comparisons
from tests.replica.world import World
from tests.simulation.seeds import Fits, first_failure, has_three_replicas, reports

STALE_READS = "what clients saw", "levels of reads", "reads see all commits"


def failure_of(profile: str, fits: Fits = has_three_replicas) -> RunFailure:
    return first_failure(PROFILES[profile], fits)


def test_a_disk_that_does_not_sync_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryFile, "sync", lambda _file: None)
    assert failure_of("crashes")


def test_reads_served_without_confirming_leadership_are_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def read(host: Host, group: GroupId, request: ReadRequest, _expires_in_ticks: int) -> None:
        replica = host.replicas.get(group)
        if replica is None or not replica.is_leader:
            request.settle(host.admission.not_leader_result(replica))
            return
        replica.confirmed_reads.append((Index(0), [request]))
        host._scheduler.mark_dirty(replica)

    monkeypatch.setattr(Host, "read", read)
    assert failure_of("pauses").invariant in STALE_READS


def test_one_partition_that_skips_a_shared_leadership_check_is_found(monkeypatch) -> None:
    begin = LeadershipChecks.begin

    def skip_the_second(checks, replica):
        begin(checks, replica)
        for request in checks.unsent.values():
            if request.numbers[ROW_LENGTH::ROW_LENGTH] == [replica.group]:
                _group, term, check_number, _commit = request.numbers[ROW_LENGTH:]
                replica.core.on_confirmed(request.to, term, check_number)

    def shares_checks(run):
        return has_three_replicas(run) and all(
            each.partitions >= 8 and not each.lease_reads for each in run.config.settings.values()
        )

    monkeypatch.setattr(LeadershipChecks, "begin", skip_the_second)
    assert failure_of("pauses", shares_checks).invariant in STALE_READS


def test_acknowledging_a_write_whose_log_entry_was_overwritten_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def settle_applied(replica: Replica, entry: Entry, result: bytes) -> None:
        proposed = replica._proposed.pop(entry.index, None)
        if proposed is not None:
            proposed[1].settle(SectionResult(SectionStatus.OK, result))

    check_write_to_deposed_leader()
    monkeypatch.setattr(Replica, "settle_applied", settle_applied)
    with pytest.raises(Violation, match="no replica has applied that"):
        check_write_to_deposed_leader()


def check_write_to_deposed_leader() -> None:
    """Checks the response to a write that a deposed leader accepted.

    The leader is isolated, and a write of the new leader overwrites its log entry. The response
    goes through the same checkers as in a simulated cluster.
    """
    checkers = all_checkers()
    world = World(partitions=1, checkers=checkers)
    world.until(world.serves)
    group = group_of(world.partition_of(b"key"))
    old = world.leader_of(group)
    assert old is not None
    world.isolate(old)
    lost = world.put(b"key", b"lost", at=old)
    world.until(lambda: world.leader_of(group) not in (None, old))
    world.put(b"key", b"instead")
    world.tick()
    world.heal()
    world.until(lambda: lost.response is not None)
    assert lost.response is not None
    if lost.response.status is SectionStatus.OK:
        for checker in checkers:
            checker.on_done(b"key", b"lost")


def test_diverged_replicas_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(states, "fingerprint", lambda state: fingerprint(state) ^ id(state))
    assert failure_of("calm").invariant == "state machine safety"


def test_operations_that_never_complete_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader that proposes nothing looks alive to its followers."""
    monkeypatch.setattr(Proposer, "propose", lambda _proposer: None)
    assert failure_of("calm").invariant == "liveness"


def test_an_unhandled_error_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def tick(_host: Host) -> None:
        raise RuntimeError("planted")

    monkeypatch.setattr(Host, "tick", tick)
    failure = failure_of("calm")
    assert failure.invariant == "every error is handled"
    assert "planted" in failure.detail


@pytest.fixture
def damaged_follower(monkeypatch: pytest.MonkeyPatch) -> None:
    """Silently corrupts a value on a follower after all faults have healed."""
    check_liveness = SimulationRun._check_liveness

    def then_damaged(run: SimulationRun, healthy: list[str]) -> None:
        check_liveness(run, healthy)
        for name in healthy:
            node = run.cluster.machines[name]
            for group, replica in node.host.replicas.items():
                if node.damage is None and replica.state is not None and not replica.is_leader:
                    node.damage = SilentDamage.inflict(node.engine, group, Random(1))
            if node.damage is not None:
                return
        raise AssertionError("no follower has data")

    monkeypatch.setattr(SimulationRun, "_check_liveness", then_damaged)


@pytest.mark.usefixtures("damaged_follower")
def test_a_scrub_that_blames_the_majority_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def inverted(
        configuration: Configuration, hashes: Mapping[ReplicaId, int | None]
    ) -> scrub.HashComparison:
        found = scrub.compare_hashes(configuration, hashes)
        if found.outcome is not scrub.Outcome.DIVERGED:
            return found
        right = hashes[found.suspects[0]]
        return replace(found, hash=right, suspects=tuple(set(hashes) - set(found.suspects)))

    monkeypatch.setattr(comparisons, "compare_hashes", inverted)
    assert failure_of("calm").invariant == "nodes go on"


@pytest.mark.usefixtures("damaged_follower")
def test_corruption_that_scrubs_miss_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        comparisons,
        "compare_hashes",
        lambda _c, hashes: scrub.HashComparison(scrub.Outcome.AGREED, 0),
    )
    assert failure_of("calm").invariant == "damage is found"


@pytest.mark.usefixtures("damaged_follower")
def test_corruption_that_a_scrub_reports_violates_no_invariant() -> None:
    assert next(reports(PROFILES["calm"], has_three_replicas)).failure is None
