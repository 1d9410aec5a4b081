"""`kvstore status --wait` returns only when a rolling restart may stop the next node."""

from __future__ import annotations

from dataclasses import replace

from kvstore.client.admin import catching_up
from kvstore.client.admin.catching_up import wait_caught_up
from kvstore.errors import Unavailable
from tests.dashboard.clusters import cluster_of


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
            raise Unavailable("nobody")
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
        "no node responds",
        "no response from n3",
        "catching up: n3",
    ]


async def test_followers_of_a_busy_leader_need_only_what_was_committed_before(monkeypatch):
    statuses = at(50, n1=50, n2=45, n3=45), at(90, n1=90, n2=85, n3=85)
    assert await reasons_until_caught_up(monkeypatch, *statuses) == []
