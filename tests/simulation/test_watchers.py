"""Simulated watchers find bugs planted in the nodes and in the client library."""

from collections.abc import Callable

import pytest

from kvstore.client.watch.watch_run import WatchRun
from kvstore.cluster.ids import Index
from kvstore.codec.tokens import WatchCursor
from kvstore.errors import HistoryGone
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.simulation.run import SimulationRun
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.watch.events_call import EventsCall, EventsResult
from kvstore.server.storage.state.history import ChangeHistory, HistoryPage
from tests.simulation.seeds import (
    first_failure,
    has_one_node,
    only_workloads,
)

Plant = Callable[[pytest.MonkeyPatch], None]


def has_short_history(run: SimulationRun) -> bool:
    return has_one_node(run) and run.config.any_settings.history_s == 2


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
    "plant",
    [
        a_cursor_stays_where_its_watch_began,
        compacted_history_is_skipped_silently,
        progress_is_ahead_of_what_is_applied,
    ],
)
def test_a_bug_planted_in_watches_is_found(plant: Plant, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    only_workloads(monkeypatch, "watch", "register")
    found = first_failure(PROFILES["calm"], has_short_history)
    reported = (found.invariant, found.detail)
    never_ends = reported[0] == "liveness" and "watch watch/" in reported[1]
    assert never_ends or (reported[0] == "what clients saw" and reported[1].startswith("stream: "))
