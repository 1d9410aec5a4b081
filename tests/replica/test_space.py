"""How `SpaceMonitor` classifies a node's free disk space, and the reasons that it gives."""

import pytest

from kvstore.server.replica.space import Space, SpaceMonitor

RESERVE = 1000
WHERE = "the disk of node n1 at /data"
ENOUGH, SHORT, NONE = Space.ENOUGH, Space.SHORT, Space.NONE


@pytest.mark.parametrize(
    "steps",
    [
        [(5000, True, None, ENOUGH)],
        [(1000, True, None, ENOUGH), (999, True, None, SHORT)],
        [(500, True, None, SHORT), (499, True, None, NONE), (0, True, None, NONE)],
        [(999, True, None, SHORT), (1249, True, None, SHORT), (1250, True, None, ENOUGH)],
        [(499, True, None, NONE), (1249, True, None, SHORT), (1250, True, None, ENOUGH)],
        [(5000, False, None, SHORT), (5000, True, None, ENOUGH)],
        [(5000, True, "the engine", NONE), (5000, True, None, ENOUGH)],
        [(1249, True, None, ENOUGH), (1249, True, "the log", NONE), (1249, True, None, SHORT)],
    ],
)
def test_the_space_status_follows_free_bytes_and_refusals_with_hysteresis(
    steps: list[tuple[int, bool, str | None, Space]],
) -> None:
    monitor = SpaceMonitor(RESERVE, WHERE)
    assert monitor.space is ENOUGH, "nothing has been measured yet"
    for free_bytes, log_has_space, refused_by, space in steps:
        monitor.record_measurement(free_bytes, log_has_space=log_has_space)
        monitor.record_refusal(refused_by)
        assert monitor.space is space


def test_the_reason_names_the_resource_that_is_short_of_space() -> None:
    monitor = SpaceMonitor(RESERVE, WHERE)
    monitor.record_measurement(10, log_has_space=True)
    assert "10 bytes are free, and the reserve is 1000" in monitor.reason
    assert monitor.reason.startswith("the disk of node n1 at /data is short of space: ")
    assert "free some space" in monitor.reason
    monitor.record_measurement(5000, log_has_space=False)
    assert "the commit log has no space for another segment" in monitor.reason
    monitor.record_refusal("the engine")
    assert "the engine has no room" in monitor.reason


def test_a_shortage_of_open_files_is_not_reported_as_a_full_disk() -> None:
    monitor = SpaceMonitor(RESERVE, WHERE)
    monitor.record_refusal("the commit log", "too many open files")
    assert monitor.space is NONE
    assert "takes no writes for now: too many open files" in monitor.reason
    assert "free some space" not in monitor.reason
    monitor.record_refusal(None)
    assert monitor.space is ENOUGH


def test_without_a_reserve_only_a_refused_write_counts_as_a_shortage() -> None:
    monitor = SpaceMonitor(0, WHERE)
    monitor.record_measurement(0, log_has_space=True)
    assert monitor.space is ENOUGH
    monitor.record_refusal("the commit log")
    assert monitor.space is NONE


def test_a_write_stall_on_a_full_disk_is_reported_as_a_full_disk() -> None:
    monitor = SpaceMonitor(RESERVE, WHERE)
    monitor.record_measurement(10, log_has_space=True)
    monitor.record_refusal("the engine", is_stall=True)
    assert monitor.lacks_space
    assert "free some space" in monitor.reason
