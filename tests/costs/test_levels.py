"""Listing the names of one level is cheap for the nodes, whatever the size of the folders."""

import pytest

from tests.costs.everyday import expect_entries, lines_by_loop
from tests.simulation.stage import a_stage

RELEASED_LINES = {1: 4460, 16: 45648}
"""By the number of partitions, what the names of three large folders cost in 0.11.0."""


def fill(stage, folders, folder_keys):
    writer = stage.program()
    keys = [f"t/{name:04}/{key}" for name in range(folders) for key in range(folder_keys)]
    for first in range(0, len(keys), 5000):
        writer.run(writer.kv.put_many(dict.fromkeys(keys[first : first + 5000], "")))
    stage.wait(1)


def node_lines(stage, count, separator=None):
    """Returns the lines that the nodes run for a new client's listing of `count` entries."""
    reader = stage.program()
    reader.run(reader.kv.get("a"))
    with lines_by_loop() as lines:
        reader.run(expect_entries(reader.kv.scan_keys(prefix="t/", separator=separator), count))
    return sum(files.total() for loop, files in lines.items() if loop is not reader.loop)


@pytest.fixture
def stage(partitions):
    with a_stage(partitions=partitions, commit_log_segment_bytes=4 << 20) as stage:
        yield stage


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 16])
@pytest.mark.parametrize("folder_keys", [1, 100])
def test_a_level_costs_at_most_twice_as_much_as_all_keys_below_it(stage, folder_keys):
    for keys in (1000, 5000):  # with and without a merged scan
        fill(stage, folders := keys // folder_keys, folder_keys)
        assert node_lines(stage, folders, "/") <= 2 * node_lines(stage, keys)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("partitions", "folder_keys"), [(1, 3000), (16, 3000), (16, 100_000)])
def test_the_keys_of_large_folders_are_skipped(stage, partitions, folder_keys):
    fill(stage, 3, folder_keys)
    node_lines(stage, 3, "/")  # the first requests also pay for finding the hot keys of the writes
    stage.wait(1)
    level = node_lines(stage, 3, "/")
    assert level <= 2 * RELEASED_LINES[partitions]
    # With 16 partitions and 3,000 keys this barely holds: each request skips only 190 keys.
    assert level <= 2 * node_lines(stage, 3 * folder_keys)
