"""The checkers for unbounded growth and leaks in replicas, hosts and sessions."""

from typing import Any

import pytest

from kvstore.cluster.ids import Index
from kvstore.cluster.raft.ready import Role
from kvstore.codec.command import CLIENT_ID_BYTES, RequestId
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.bounds import BoundedHosts, BoundedReplicas, BoundedSessions
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.replica.scrub.scrubber import HASH_JOBS_MAX
from kvstore.server.storage.state.sessions import WINDOW, SessionTable
from tests.proof.simulation.checkers.observations import (
    GROUP,
    FakeCluster,
    FakeNode,
    FakeState,
    ObservedReplica,
    entry,
    peer,
    status,
)

LOG = [entry(1, 1), entry(2, 1)]


def lead(applied: int, **told: Any) -> None:
    seen = ObservedReplica()
    seen.replica.core.reported_status = status(applied=Index(applied), last_index=Index(2), **told)
    BoundedReplicas().on_change(seen.change(Role.LEADER, commit=2, applied=applied, log=LOG))


@pytest.mark.parametrize(
    ("applied", "told"),
    [
        (2, {}),
        (1, {"uncommitted_bytes": 5}),
        (1, {"peers": (peer(1, inflight_messages=128, inflight_bytes=1 << 24),)}),
        (1, {"peers": (peer(1, inflight_messages=1, inflight_bytes=1 << 30),)}),
    ],
)
def test_a_replica_within_its_bounds_passes(applied: int, told: dict[str, Any]) -> None:
    lead(applied, **told)


@pytest.mark.parametrize(
    ("applied", "told", "sentence"),
    [
        (2, {"uncommitted_bytes": 5}, "5 bytes count as uncommitted"),
        (1, {"reads_waiting": 1 << 20}, "reads wait"),
        (1, {"peers": (peer(1, inflight_messages=129),)}, "129 messages are under way to 2"),
        (
            1,
            {"peers": (peer(1, inflight_messages=2, inflight_bytes=1 << 30),)},
            "bytes are under way to 2",
        ),
        (1, {"peers": (peer(2, inflight_messages=1),)}, "it has everything, and 1 messages"),
    ],
)
def test_a_replica_that_leaks_or_exceeds_a_bound_is_found(
    applied: int, told: dict[str, Any], sentence: str
) -> None:
    with pytest.raises(Violation, match=sentence):
        lead(applied, **told)


def test_pending_proposals_must_be_in_the_log_or_in_its_truncated_tail() -> None:
    checker, seen = BoundedReplicas(), ObservedReplica()
    seen.replica.proposed = 2
    checker.on_change(seen.change(Role.LEADER, log=LOG))
    checker.on_change(seen.change(term=2, log=LOG[:1]))
    with pytest.raises(Violation, match="waits for 2 proposals, with 1 entries to apply"):
        checker.on_change(seen.change(term=2, commit=1, applied=1, log=LOG[:1]))


def test_an_idle_host_with_nothing_in_flight_passes() -> None:
    BoundedHosts().at_end(FakeCluster([FakeNode()]))


def admitted(node: FakeNode) -> None:
    assert node.host.admission.admit("one", 3, 100) is None


def bundle_in_flight(node: FakeNode) -> None:
    node.host.parts.pipeline._pending.append(None)  # type: ignore[arg-type]


def read_that_waits(node: FakeNode) -> None:
    node.replica.waiting_reads.append(None)


@pytest.mark.parametrize(
    ("leave", "sentence"),
    [
        (admitted, "at rest, there are 3 requests"),
        (bundle_in_flight, "there are 1 bundles on their way"),
        (read_that_waits, "there are 1 requests that wait in group 1"),
    ],
)
def test_work_left_over_on_an_idle_host_is_found(leave: Any, sentence: str) -> None:
    node = FakeNode()
    leave(node)
    BoundedHosts().on_round(node)
    with pytest.raises(Violation, match=sentence):
        BoundedHosts().at_end(FakeCluster([node]))


def test_releasing_more_requests_than_were_admitted_is_found() -> None:
    node = FakeNode()
    assert node.host.admission.admit("one", 1, 0) is None
    node.host.admission.release("one", 2, 0)
    with pytest.raises(Violation, match="more requests have left"):
        BoundedHosts().on_round(node)


def test_request_bytes_above_the_admission_limit_are_found() -> None:
    node = FakeNode()
    node.host.admission.admit("one", 1, 1 << 30)
    with pytest.raises(Violation, match="bytes of requests are under way"):
        BoundedHosts().on_round(node)


def test_an_unbounded_disk_write_queue_is_found() -> None:
    node = FakeNode()
    node.host.parts.pipeline._pending.extend([None] * 5000)  # type: ignore[list-item]
    with pytest.raises(Violation, match="5000 bundles wait for the disk"):
        BoundedHosts().on_round(node)


def test_a_log_cache_above_its_limit_is_found() -> None:
    node = FakeNode()
    BoundedHosts().on_persisted(node)
    node.log.cached_bytes = 1 << 30
    with pytest.raises(Violation, match="bytes of group 1's log are in memory"):
        BoundedHosts().on_persisted(node)


def test_too_many_open_scrub_views_are_found() -> None:
    node = FakeNode()
    node.host.parts.scrubber.hashing = HASH_JOBS_MAX
    BoundedHosts().on_round(node)
    node.host.parts.scrubber.hashing += 1
    with pytest.raises(Violation, match="17 views of scrubs are open"):
        BoundedHosts().on_round(node)


def serve(sessions: int, sequences: int, sessions_max: int) -> None:
    """Checks a partition in which each of `sessions` sessions has written `sequences` times."""
    engine, seen = MemoryEngine(), ObservedReplica()
    table = SessionTable(engine, GROUP, 0, Index(0))
    for client in range(sessions):
        for sequence in range(1, sequences + 1):
            request_id = RequestId(client.to_bytes(CLIENT_ID_BYTES, "big"), sequence, 1, 0)
            table.store(request_id, Index(sequence), b"")
    seen.replica.state = FakeState(sessions_max=sessions_max, loaded_sessions=table)
    BoundedSessions().on_change(seen.change(applied=1, commit=1, log=LOG))


def test_sessions_and_results_at_their_limits_pass() -> None:
    serve(sessions=2, sequences=WINDOW, sessions_max=2)


def test_one_session_above_the_limit_is_found() -> None:
    with pytest.raises(Violation, match="keeps 3 sessions, and may keep 2"):
        serve(sessions=3, sequences=1, sessions_max=2)


def test_one_cached_result_above_the_limit_is_found() -> None:
    with pytest.raises(Violation, match="keeps 257 results of one session"):
        serve(sessions=1, sequences=WINDOW + 1, sessions_max=2)
