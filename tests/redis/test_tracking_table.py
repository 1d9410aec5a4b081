"""The table of client tracking: the order of invalidations, and its bound."""

import tracemalloc

import pytest

from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.tracking.options import TrackingOptions
from kvstore.gateways.redis.tracking.table import (
    BYSTANDER,
    ENTRY_BYTES,
    TableBudget,
    TrackedRequest,
    Tracker,
    TrackingTable,
)

LAYOUT = KeyLayout()
KEY = LAYOUT.key(0, b"key")


def a_tracker(table, on_names, prefixes=()):
    options = TrackingOptions(prefixes=list(prefixes))
    tracker = Tracker(options, lambda _tracker, names: on_names(names) or True)
    table.add(tracker)
    return tracker


def begin(table, tracker, *keys):
    request = TrackedRequest(table, tracker, dict.fromkeys(keys, True), dict.fromkeys(keys))
    table.begin(request)
    return request


def test_a_key_that_changes_while_it_is_read_is_invalidated_after_the_reply():
    table, sent = TrackingTable(LAYOUT, TableBudget()), []
    request = begin(table, a_tracker(table, sent.append), KEY)
    table.invalidate([KEY])
    assert sent == []
    table.end(request)
    assert (sent, table.readers) == ([[b"key"]], {})


def test_a_key_that_is_read_while_all_caches_are_emptied_is_invalidated_after_the_reply():
    table, sent = TrackingTable(LAYOUT, TableBudget()), []
    request = begin(table, a_tracker(table, sent.append), KEY)
    table.invalidate_all()
    table.end(request)
    assert (sent, table.readers) == ([None, [b"key"]], {})


def test_the_own_writes_of_a_pipeline_are_invalidated_in_linear_time():
    compared = []

    class Name(bytes):
        __hash__ = bytes.__hash__

        def __eq__(self, other):
            compared.append(other)
            return bytes(self) == other

    table, sent = TrackingTable(LAYOUT, TableBudget()), []
    tracker = a_tracker(table, sent.extend)
    names = [b"%d" % number for number in range(300)]
    keys = [LAYOUT.key(0, name) for name in names]
    table.end(begin(table, tracker, *keys))
    table.invalidate(keys, pipeline := begin(table, tracker))
    table.end_write(pipeline, map(Name, names))
    assert len(compared) < 10 * len(names)
    assert sent == names


def a_table_with_a_listener():
    """Returns a table that watches database 0, and what its tracker of all prefixes is sent."""
    table, sent = TrackingTable(LAYOUT, TableBudget()), []
    table.readable = [LAYOUT.key_range(0)]
    table.watched = set(table.readable)
    a_tracker(table, sent.append, [b""])
    return table, sent


def commit(table, *requests):
    table.begin_commit({KEY: requests})
    table.end_commit({KEY: requests})


def test_a_write_is_broadcast_once_and_after_its_reply():
    table, sent = a_table_with_a_listener()
    commit(table, write := begin(table, BYSTANDER))
    assert sent == []
    table.end(write)
    assert sent == [[b"key"]]


@pytest.mark.parametrize(
    "overtake",
    [
        lambda table: table.invalidate([KEY]),
        lambda table: table.invalidate_all(),
        lambda table: commit(table, None),
    ],
    ids=["watch", "flush", "commit"],
)
def test_a_change_that_overtakes_a_write_is_broadcast_after_the_reply_too(overtake):
    table, sent = a_table_with_a_listener()
    commit(table, write := begin(table, BYSTANDER))
    overtake(table)
    sent.clear()
    table.end(write)
    assert sent == [[b"key"], [b"key"]]


def test_a_write_whose_reply_is_overdue_is_broadcast_before_and_after_it():
    table, sent = a_table_with_a_listener()
    commit(table, write := begin(table, BYSTANDER))
    table.announce_overdue()
    table.announce_overdue()
    assert sent == [[b"key"]]
    table.end(write)
    assert sent == [[b"key"], [b"key"]]


def test_an_overdue_broadcast_of_several_keys_waits_for_the_end_of_its_own_pipeline():
    """A later command of the pipeline, such as a script, may write one of the keys again."""
    table, sent = a_table_with_a_listener()
    pipeline = begin(table, a_tracker(table, (own := []).append, [b""]))
    writers = {KEY: [pipeline], LAYOUT.key(0, b"other"): [pipeline]}
    table.begin_commit(writers)
    table.end_commit(writers)
    table.announce_overdue()
    table.end_write(pipeline, [b"key"])
    assert (sent, own) == ([[b"key", b"other"]], [])
    table.end(pipeline)
    assert own[-1] == [b"key", b"other"]


def test_a_broadcast_is_repeated_after_any_reply_that_it_has_overtaken():
    table, sent = TrackingTable(LAYOUT, TableBudget()), []
    a_tracker(table, sent.append, [b"k"])
    table.end(begin(table, BYSTANDER, KEY))
    assert sent == []
    request = begin(table, BYSTANDER, KEY)
    table.invalidate([KEY])
    table.end(request)
    assert sent == [[b"key"]]


def test_a_write_that_commits_after_its_reply_invalidates_at_once():
    table, sent = TrackingTable(LAYOUT, TableBudget()), []
    tracker = a_tracker(table, sent.append)
    table.end(begin(table, tracker, KEY))
    table.end(write := begin(table, tracker))
    table.end_commit({KEY: [write]})
    assert sent == [[b"key"]]


def test_a_full_table_invalidates_the_oldest_keys_of_the_user_who_has_most():
    bytes_max, count, evicted, spared = 1 << 20, 6000, [0], []
    budget = TableBudget(bytes_max)
    modest, greedy = TrackingTable(LAYOUT, budget), TrackingTable(LAYOUT, budget)
    modest.end(begin(modest, a_tracker(modest, spared.append), KEY))

    def expect_the_oldest(names):
        assert names == [b"%d" % evicted[0]]
        evicted[0] += 1

    tracker = a_tracker(greedy, expect_the_oldest)
    tracemalloc.start()
    try:
        for number in range(count):
            greedy.end(begin(greedy, tracker, LAYOUT.key(0, b"%d" % number)))
        used_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert bytes_max / 2 < used_bytes <= bytes_max
    assert (evicted[0] + len(tracker.keys), spared) == (count, [])
    greedy.remove(tracker)
    assert budget.free_bytes == bytes_max - ENTRY_BYTES - len(KEY)


def read(table, tracker, group, count):
    table.end(begin(table, tracker, *[LAYOUT.key(0, b"%d:%d" % (group, n)) for n in range(count)]))


def fill_in_turn(table):
    for group in range(40):
        read(table, a_tracker(table, bool), group, 200)


def share_and_leave(table):
    stays = a_tracker(table, bool)
    for group in range(50):
        crowd = [a_tracker(table, bool) for _ in range(50)]
        for tracker in stays, *crowd:
            read(table, tracker, group, 2)
        for tracker in crowd:
            table.remove(tracker)


@pytest.mark.parametrize("use", [fill_in_turn, share_and_leave])
def test_what_has_left_the_table_frees_its_memory(use):
    table = TrackingTable(LAYOUT, TableBudget(bytes_max := 160 << 10))
    tracemalloc.start()
    try:
        use(table)
        assert tracemalloc.get_traced_memory()[0] <= bytes_max
    finally:
        tracemalloc.stop()


def test_a_single_large_read_stays_within_the_budget():
    table, sizes = TrackingTable(LAYOUT, TableBudget(300 * ENTRY_BYTES)), []
    read(table, a_tracker(table, lambda _names: sizes.append(len(table.readers))), 0, 1000)
    assert max(sizes) <= 300
