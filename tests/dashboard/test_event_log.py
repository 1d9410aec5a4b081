"""The event log describes changes of the cluster in sentences."""

from dataclasses import replace

from kvstore.client.admin.status import ClusterStatus
from kvstore.dashboard.event_log import EventLog
from kvstore.dashboard.observer import PollResult
from tests.dashboard.clusters import cluster_of


def events_of(*seen: ClusterStatus | None) -> list[str]:
    """Returns the events logged for this sequence of polls; None is a failed poll."""
    event_log = EventLog()
    last = cluster_of()
    for at_s, status in enumerate(seen):
        last = status or last
        problem = None if status is not None else "no connection"
        event_log.record_poll(PollResult(at_s, last, problem, (), None))
    return [event.text for event in event_log.events]


def test_an_unchanged_cluster_logs_no_events() -> None:
    assert events_of(cluster_of(), cluster_of()) == []


def test_a_node_failure_and_recovery_are_logged() -> None:
    without_leaders = cluster_of(down="n1", leaderless=16)
    assert events_of(cluster_of(), without_leaders, cluster_of(down="n1"), cluster_of()) == [
        "n1 does not answer any more",
        "6 new leaders of partitions",
        "n1 answers again",
        "6 new leaders of partitions",
    ]


def test_loss_and_recovery_of_quorum_are_logged() -> None:
    assert events_of(cluster_of(), cluster_of(down="n1 n2"), cluster_of())[2:] == [
        "16 partitions cannot be used",
        "n1 answers again",
        "n2 answers again",
        "All partitions can be used again",
    ]


def test_consecutive_failed_polls_are_one_event() -> None:
    assert events_of(cluster_of(), None, None, cluster_of()) == [
        "No node answers any more",
        "Nodes answer again",
    ]


def test_node_restarts_joins_and_removals_are_logged() -> None:
    young = cluster_of(about={"n2": {"uptime_s": 1.0}})
    assert events_of(cluster_of(), young) == ["n2 has restarted"]
    assert "n4 has joined the cluster" in events_of(cluster_of(), cluster_of(4))
    assert "n4 has left the cluster" in events_of(cluster_of(4), cluster_of())


def test_rebalancing_and_partition_moves_are_logged() -> None:
    status = cluster_of()
    assert status.shape is not None
    moving = replace(status, shape=replace(status.shape, moves=2, is_settled=False, is_paused=True))
    between = replace(status, shape=replace(status.shape, is_settled=False, is_paused=True))
    assert events_of(status, moving, between, moving, status) == [
        "Rebalancing is paused",
        "Partitions begin to move",
        "Rebalancing has resumed",
        "All moves of partitions have ended",
    ]


def test_many_new_leaders_are_one_event() -> None:
    one, other = cluster_of(), cluster_of(down="n1")
    leads = replace(one, partitions=other.partitions)
    assert events_of(one, leads, one, leads) == ["18 new leaders of partitions"]
