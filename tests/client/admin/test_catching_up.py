"""`kvstore status --wait` returns only when a rolling restart may stop the next node."""

from dataclasses import replace

from kvstore.client.admin import catching_up
from kvstore.client.admin.catching_up import entries_behind, lag_reason, wait_caught_up
from kvstore.errors import Unavailable
from tests.dashboard.clusters import NODE_SHAPE, cluster_of


def at(commit, **applied):
    """A healthy cluster whose first partition has committed `commit` entries."""
    well = cluster_of(partitions=1)
    first = replace(well.partitions[0], commit_index=commit, applied=applied)
    return replace(well, partitions=(first,))


async def reasons_until_caught_up(monkeypatch, *statuses):
    monkeypatch.setattr(catching_up, "INTERVAL_S", 0)
    left, reasons = list(statuses), []

    async def status():
        if (found := left.pop(0)) is None:
            raise Unavailable("the node requires TLS")
        return found

    assert await wait_caught_up(status, reasons.append) is statuses[-1]
    return reasons


async def test_a_healthy_node_that_still_receives_a_snapshot_is_waited_for(monkeypatch):
    behind = at(50, n1=50, n2=50, n3=7)
    statuses = (
        None,
        cluster_of(partitions=1, down="n3"),
        behind,
        behind,
        at(50, n1=50, n2=50, n3=50),
    )
    assert await reasons_until_caught_up(monkeypatch, *statuses) == [
        "the node requires TLS",
        "no response from n3",
        "n3 is behind in 1 Raft group",
    ]


async def test_followers_of_a_busy_leader_need_only_what_was_committed_before(monkeypatch):
    statuses = at(50, n1=50, n2=45, n3=45), at(90, n1=90, n2=85, n3=85)
    assert await reasons_until_caught_up(monkeypatch, *statuses) == []


CAUGHT_UP = at(50, n1=50, n2=50, n3=50)


def with_shape_of_n3(status, **fields):
    nodes = {**status.shape.nodes, "n3": replace(NODE_SHAPE, **fields)}
    return replace(status, shape=replace(status.shape, nodes=nodes))


def test_a_node_with_a_full_disk_is_waited_for():
    full = cluster_of(about={"n3": {"short_of_space": True}})
    status = replace(CAUGHT_UP, nodes=full.nodes)
    assert lag_reason(status, status) == "n3 is short of disk space"


def test_a_rejoined_node_is_waited_for_until_it_votes():
    group = replace(CAUGHT_UP.partitions[0], pending_voters=("n3",))
    status = replace(CAUGHT_UP, partitions=(group,))
    assert lag_reason(status, status) == "the voters are changing in 1 Raft group"


def test_a_node_that_its_peers_cannot_reach_is_waited_for_although_nothing_is_written():
    status = with_shape_of_n3(CAUGHT_UP, silent_s=20.0)
    assert lag_reason(status, status) == "no messages from n3 reach the other nodes"


def test_a_restarted_node_must_first_measure_its_disk_and_reach_its_peers():
    def reason(silent_s, **fields):
        nodes = cluster_of(about={"n3": {"uptime_s": 1.0, **fields}}).nodes
        status = with_shape_of_n3(replace(CAUGHT_UP, nodes=nodes), silent_s=silent_s)
        return lag_reason(status, status)

    assert reason(0.1, free_bytes=0) == "n3 is starting"
    assert reason(2.0) == "no messages from n3 reach the other nodes"
    assert reason(0.1) == ""


def test_the_reason_advises_removing_a_stopped_node_only_if_it_is_drained():
    down = cluster_of(down="n3")
    drained = with_shape_of_n3(down, is_draining=True)
    draining = with_shape_of_n3(down, is_draining=True, partitions=1)
    assert "kvstore node remove n3" in lag_reason(drained, drained)
    assert lag_reason(draining, draining) == "no response from n3"


def test_one_node_has_caught_up_once_it_has_applied_what_was_committed_at_first():
    targets = {}

    def behind(status):
        without_meta = replace(status, meta=replace(status.meta, replicas=()))
        return entries_behind(without_meta, "n2", targets)

    assert behind(at(50, n2=20)) == 30
    assert behind(at(90, n2=49)) == 1
    assert behind(at(90, n1=90)) == 50, "it does not respond"
    assert behind(at(99, n2=50)) == 0
