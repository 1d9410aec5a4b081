"""Simulated watchers find bugs planted in the nodes and in the client library."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from kvstore.client.watch.watch_run import WatchRun
from kvstore.cluster.ids import Index
from kvstore.codec.tokens import WatchCursor
from kvstore.errors import HistoryGone
from kvstore.proof.simulation.campaign import Task, run_task
from kvstore.replica.replica import Replica
from kvstore.replica.watch.events_call import EventsCall, EventsResult
from kvstore.storage.state.history import ChangeHistory, HistoryPage

Plant = Callable[[pytest.MonkeyPatch], None]


def a_cursor_stays_where_its_watch_began(patch: pytest.MonkeyPatch) -> None:
    """cockroach#35963"""
    place = WatchRun.position.fget
    assert place is not None

    def first_place(run: WatchRun) -> WatchCursor:
        now: WatchCursor = place(run)
        return run._since if run._since.revisions and now.covered is None else now

    patch.setattr(WatchRun, "position", property(first_place))


def compacted_history_is_skipped_silently(patch: pytest.MonkeyPatch) -> None:
    """etcd#18089, etcd#19179"""
    read = ChangeHistory.read

    def read_what_there_is(history: ChangeHistory, after: int, bytes_max: int) -> HistoryPage:
        try:
            return read(history, after, bytes_max)
        except HistoryGone:
            if history.since is None:
                raise
            return read(history, history.since, bytes_max)

    patch.setattr(ChangeHistory, "read", read_what_there_is)


def progress_is_ahead_of_what_is_applied(patch: pytest.MonkeyPatch) -> None:
    """tikv/migration#193"""
    completed = EventsCall.finish_result

    def ahead(call: EventsCall, replica: Replica, through: int, index: Index) -> EventsResult:
        return completed(call, replica, through + 1, index)

    patch.setattr(EventsCall, "finish_result", ahead)


@pytest.mark.parametrize(
    ("plant", "seed"),
    [
        (a_cursor_stays_where_its_watch_began, 9),
        (compacted_history_is_skipped_silently, 23),
        (progress_is_ahead_of_what_is_applied, 19),
    ],
)
def test_a_bug_planted_in_watches_is_found(
    plant: Plant, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`seed` finds the bug today. If the workload changes, one of the next seeds should."""
    plant(monkeypatch)
    failures = (run_task(Task(each, "calm")).failure for each in range(seed, seed + 20))
    found = next((failure for failure in failures if failure is not None), None)
    assert found is not None
    reported = (found.invariant, found.detail)
    never_ends = reported[0] == "liveness" and "watch watch/" in reported[1]
    assert never_ends or (reported[0] == "what clients saw" and reported[1].startswith("stream: "))
