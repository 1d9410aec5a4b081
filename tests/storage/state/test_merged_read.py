"""A merged read returns what scans of the partitions return together, or declines."""

import math
import tempfile
from contextlib import closing

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.codec.merged_page import MERGED_BYTES_MAX, MERGED_KEYS_MAX
from kvstore.codec.scan import Scan
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from kvstore.server.storage.state.merged_read import read_merged
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage.engine.test_engine import AWKWARD_KEYS

PARTITIONS = 4
KEYS = st.sampled_from(AWKWARD_KEYS[1:]) | st.binary(min_size=1, max_size=2)


@pytest.fixture(autouse=True, scope="module")
def no_time_limit():
    """On a busy machine, any read may run out of time."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("kvstore.server.storage.state.merged_read._SKIPPING_S_MAX", math.inf)
        yield


def filled(engine, partition_of, deleted=(), value=None):
    """Stores each key of `partition_of` with itself as its value, and deletes some keys."""
    states = [PartitionState(engine, group) for group in range(1, PARTITIONS + 1)]
    batch = engine.new_batch()
    for key, partition in partition_of.items():
        batch.put(states[partition].data_prefix + key, value or key)
    for key in deleted:
        batch.delete(states[partition_of[key]].data_prefix + key)
    engine.write(batch)
    return states


def numbered(count, partitions=PARTITIONS):
    return {b"%05d" % number: number % partitions for number in range(count)}


@settings(max_examples=150, deadline=None)
@given(
    st.dictionaries(KEYS, st.sampled_from([0, 0, 0, 0, 1, 3]), max_size=60),
    st.lists(
        st.tuples(KEYS | st.just(b""), st.none() | KEYS, st.integers(0, 30), *[st.booleans()] * 2),
        min_size=5,
    ),
)
def test_any_range_limit_and_direction(partition_of, queries):
    with tempfile.TemporaryDirectory() as folder, closing(RocksEngine(folder)) as engine:
        states = filled(engine, partition_of)
        for start, end, limit, keys_only, reverse in queries:
            found = [key for key in partition_of if start <= key and (end is None or key < end)]
            expected = sorted(found, reverse=reverse)[: limit or None]
            page = read_merged(engine, states, Scan(start, end, limit, 1 << 20, keys_only, reverse))
            assert (page.keys, list(page.records)) == (expected, [] if keys_only else expected)
            assert page.more or len(found) == len(expected)
            counted = read_merged(engine, states, Scan(start, end, 0, 1 << 20, count=True))
            assert counted.count == len(found)


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("partitions", [1, PARTITIONS], ids=["one hash tag", "spread"])
def test_runs_of_deleted_keys_hide_no_key(engine, partitions, reverse):
    keys = numbered(3000, partitions)
    kept = sorted([key for key in keys if int(key) % 700 < 30], reverse=reverse)
    states = filled(engine, keys, keys.keys() - set(kept))
    for limit in (0, 1, 50, 0):
        page = read_merged(engine, states, Scan(b"", b"9", limit, 1 << 20, reverse=reverse))
        assert page.keys == kept[: limit or None]


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("crowded", range(PARTITIONS))
def test_a_partition_with_more_than_its_share_leaves_no_gap(engine, crowded, reverse):
    keys = sorted(numbered(200), reverse=reverse)
    states = filled(engine, numbered(200) | dict.fromkeys(keys[:100], crowded))
    page = read_merged(engine, states, Scan(b"", None, 40, 1 << 20, reverse=reverse))
    assert page.keys == keys[:40]


@pytest.mark.parametrize("limit", [0, 2 * MERGED_KEYS_MAX])
def test_too_many_keys_are_declined(engine, limit):
    states = filled(engine, numbered(MERGED_KEYS_MAX + 1))
    for count in (False, True):
        assert read_merged(engine, states, Scan(b"", None, limit, 1 << 30, count=count)) is None
    assert len(read_merged(engine, states, Scan(b"00001", None, limit, 1 << 30)).keys) == 4096


def test_too_many_bytes_are_declined_whatever_the_request_allows(engine):
    states = filled(engine, numbered(40), value=bytes(MERGED_BYTES_MAX // 20))
    assert read_merged(engine, states, Scan(b"", None, 0, 1 << 30)) is None
    assert read_merged(engine, states, Scan(b"", None, 30, 1 << 30)) is None
    assert len(read_merged(engine, states, Scan(b"", None, 2, 1 << 30)).keys) == 2
