"""A node stops rebuilding after repeated damage. The count resets after hours without damage."""

from random import Random

import pytest

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.errors import ConfigurationError
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.datadir.rebuilds import REBUILDS_RESET_S, RebuildResetTimer, check_rebuilds

PATH = "/data/n1"
TICK_MS = 1000
MEMBERS = {ReplicaId(1): "n1:7001"}


def rebuilt(times: int) -> tuple[MemoryFileSystem, DataDirectory]:
    """Returns a data directory that was rebuilt `times` times in a row."""
    files = MemoryFileSystem()
    directory = DataDirectory.open(PATH, NodeId("n1"), files, 1, Random(1))
    for _ in range(times):
        directory.mark_damaged("a checksum is wrong")
        directory.begin_incarnation("c1", ReplicaId(1), MEMBERS)
    return files, directory


@pytest.mark.parametrize(("times", "most"), [(0, 1), (2, 3), (5, 6)])
def test_below_rebuilds_max_a_damaged_node_may_rebuild(times: int, most: int) -> None:
    _, directory = rebuilt(times)
    directory.mark_damaged("a bit has changed")
    check_rebuilds(directory, most)


@pytest.mark.parametrize(("times", "most"), [(0, 0), (3, 3), (4, 3)])
def test_at_rebuilds_max_a_damaged_node_refuses_to_start(times: int, most: int) -> None:
    files, directory = rebuilt(times)
    check_rebuilds(directory, most)  # passes while there is no damage
    directory.mark_damaged("a bit has changed")
    before = files.contents(f"{PATH}/IDENTITY")
    with pytest.raises(ConfigurationError) as refused:
        check_rebuilds(directory, most)
    message = str(refused.value)
    assert "node n1 refuses to start" in message
    assert "(a bit has changed)" in message
    assert f"rebuilt {times} times before, without 6 hours" in message
    assert f"rebuilds-max is {most}" in message
    assert "--rejoin and an empty data directory on another disk" in message
    assert files.contents(f"{PATH}/IDENTITY") == before


def test_the_rebuild_count_resets_after_hours_without_damage() -> None:
    _, directory = rebuilt(3)
    watch = RebuildResetTimer(directory, TICK_MS)
    for _ in range(REBUILDS_RESET_S - 1):
        watch.tick()
    assert directory.rebuilds == 3
    watch.tick()
    assert directory.rebuilds == 0


def test_a_restart_resets_the_time_without_damage() -> None:
    _, directory = rebuilt(3)
    for _ in range(3):
        watch = RebuildResetTimer(directory, TICK_MS)
        for _ in range(REBUILDS_RESET_S // 2):
            watch.tick()
    assert directory.rebuilds == 3


def test_the_reset_timer_writes_nothing_if_the_count_is_zero() -> None:
    files, directory = rebuilt(0)
    operations = files.operations
    watch = RebuildResetTimer(directory, TICK_MS)
    for _ in range(2 * REBUILDS_RESET_S):
        watch.tick()
    assert files.operations == operations
