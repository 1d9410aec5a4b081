"""What each event does to the order of replicas, and to the time at which a call is slow."""

from random import Random

import pytest

from kvstore.client.transport.node_health import NodeHealth, Pace
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings, NodeInfo, PartitionInfo


class Story:
    """Three nodes at the addresses h:1 to h:3, which hold two partitions."""

    def __init__(self, events):
        """An event is the name of a method of this class or of NodeHealth, and its arguments."""
        self.now_s, self.down = 100.0, ()
        self.health = NodeHealth(lambda: self.now_s, lambda address: address in self.down)
        self.replicas(1, 2, 3)
        for name, *arguments in events:
            (getattr(self, name, None) or getattr(self.health, name))(*arguments)

    def replicas(self, *replicas):
        nodes = tuple(NodeInfo(each, f"n{each}", f"h:{each}") for each in (1, 2, 3))
        partitions = tuple(PartitionInfo(each, replicas) for each in (0, 1))
        settings = ClusterSettings(2, len(replicas), 4096, 1 << 20)
        self.health.adopt_map(ClusterMap("c", 1, nodes, partitions, settings))

    def wait(self, seconds):
        self.now_s += seconds

    def unreachable(self, *addresses):
        self.down = addresses


TWO_LEADS = ("learn_leaders", {0: 2})
LEADERS = {
    "without a hint, the first replica": ([], 1),
    "a hint names the leader": ([TWO_LEADS], 2),
    "a refusal leads to the next replica": ([TWO_LEADS, ("avoid_replica", 0, 2)], 3),
    "the last replica leads to the first": ([("avoid_replica", 0, 3)], 1),
    "a follower's refusal keeps the leader": ([TWO_LEADS, ("avoid_replica", 0, 3)], 2),
    "so does one in another partition": ([TWO_LEADS, ("avoid_replica", 1, 2)], 2),
    "unreachable replicas come last": ([("unreachable", "h:1", "h:2")], 3),
    "one is tried even if all are unreachable": ([("unreachable", "h:1", "h:2", "h:3")], 1),
    "a hint at an unreachable node is ignored": ([("unreachable", "h:2"), TWO_LEADS], 1),
    "so is a hint from another map": ([("learn_leaders", {0: 9, 77: 2})], 1),
    "a new map keeps the leader": ([TWO_LEADS, ("replicas", 3, 2)], 2),
    "unless the leader has left": ([TWO_LEADS, ("replicas", 3, 1)], 3),
    "failed reads say nothing about the leader": ([TWO_LEADS, ("mark_unresponsive", 2)], 2),
}


@pytest.mark.parametrize(("events", "expected"), LEADERS.values(), ids=LEADERS)
def test_where_a_request_for_the_leader_goes(events, expected):
    assert Story(events).health.presumed_leader(0) == expected


LAGS, FAILS, CRAWLS = ("mark_lagging", 0, 1), ("mark_unresponsive", 1), ("mark_slow", 1)
LATE = [("record_read", 2, 0.001), ("record_read", 1, 0.1)]
READERS = {
    "all replicas take turns": ([], {1, 2, 3}),
    "an unreachable one is skipped": ([("unreachable", "h:1")], {2, 3}),
    "a lagging one is skipped": ([LAGS, ("wait", 0.2)], {2, 3}),
    "for a quarter of a second": ([LAGS, ("wait", 0.3)], {1, 2, 3}),
    "and only in its partition": ([("mark_lagging", 1, 1)], {1, 2, 3}),
    "an unresponsive one is skipped": ([FAILS, ("wait", 1.9)], {2, 3}),
    "for two seconds": ([FAILS, ("wait", 2.1)], {1, 2, 3}),
    "or until it serves": ([FAILS, ("mark_responsive", 1)], {1, 2, 3}),
    "a slow one is avoided": ([CRAWLS, ("wait", 29)], {2, 3}),
    "for half a minute": ([CRAWLS, ("wait", 31)], {1, 2, 3}),
    "unless no other is left": ([CRAWLS, ("unreachable", "h:2", "h:3")], {1}),
    "a late one is avoided": ([*LATE, ("wait", 2.9)], {2, 3}),
    "for thirty such reads": ([*LATE, ("wait", 3.1)], {1, 2, 3}),
    "but not if the others are as late": ([("record_read", 2, 0.05), LATE[1]], {1, 2, 3}),
    "late is better than slow": ([*LATE, ("mark_slow", 2), ("mark_slow", 3)], {1}),
    "the leader serves if all lag": (
        [TWO_LEADS, LAGS, ("mark_lagging", 0, 2), ("mark_lagging", 0, 3)],
        {2},
    ),
}


@pytest.mark.parametrize(("events", "expected"), READERS.values(), ids=READERS)
def test_which_replicas_get_session_reads(events, expected):
    health, random = Story(events).health, Random(1)
    assert {health.next_reader(0, random) for _ in range(3)} == expected


SILENT, BUSY = ("mark_silent", "h:1"), ("record_delay", "h:1", 400, False)
OVERLOADED = ("record_delay", "h:1", 400, True)
SLOW_CALLS = {
    "after half a second": ([], 0.5),
    "almost at once at a silent node": ([SILENT], 0.02),
    "until it responds": ([SILENT, ("record_response", "h:1", Pace(), 0.1, False)], 0.5),
    "or its connection is closed": ([SILENT, ("forget", "h:1")], 0.5),
    "after three delays at a busy node": ([BUSY], 1.2),
    "but within a third of the timeout": ([("record_delay", "h:1", 3000, False)], 2.0),
    "until the report expires": ([BUSY, ("wait", 16)], 0.5),
    "or is replaced": ([BUSY, ("record_delay", "h:1", 0, False)], 0.5),
    "another node's delay does not count": ([("record_delay", "h:2", 400, False)], 0.5),
    "unless that node is overloaded": ([("record_delay", "h:2", 400, True)], 2.5),
    "a node that may have hung gets half the timeout": ([("record_delay", "h:1", 3000, True)], 3),
    "and gets it only once": ([OVERLOADED, SILENT], 0.02),
    "a crowded node has not hung": ([("record_delay", "h:1", 3000, True, True), SILENT], 9.0),
}


@pytest.mark.parametrize(("events", "expected_s"), SLOW_CALLS.values(), ids=SLOW_CALLS)
def test_when_a_call_with_a_timeout_of_six_seconds_is_slow(events, expected_s):
    assert Story(events).health.slow_after_s("h:1", 6.0) == pytest.approx(expected_s)


@pytest.mark.parametrize(("took_s", "overdue_s"), [(0.001, 0.02), (0.05, 0.2), (0.4, 0.5)])
def test_a_call_is_overdue_at_four_times_the_usual_latency_within_bounds(took_s, overdue_s):
    pace = Pace()
    Story([("record_response", "h:1", pace, took_s, True)])
    pace.record_end(took_s)
    assert pace.overdue_s == pytest.approx(overdue_s)


def test_a_useless_hint_does_not_hide_the_hints_after_it():
    health = Story([TWO_LEADS]).health
    assert health.learn_leaders({2: 1, 0: 2, 1: 3}) == [1]
    assert health.leader_of(1) == 3


def test_the_usual_latency_follows_the_calls():
    pace = Pace()
    for took_s in (0.4, 0.1):
        for _ in range(100):
            pace.record_end(took_s)
        assert pace.usual_s == pytest.approx(took_s, rel=0.01)


@pytest.mark.parametrize(
    ("events", "may_be_slow", "expected"),
    [
        ([], False, 1),
        ([LAGS], False, 2),
        ([FAILS], False, 2),
        ([("unreachable", "h:1")], False, 2),
        ([CRAWLS], True, 2),
        ([CRAWLS, ("unreachable", "h:2")], True, 1),
        ([CRAWLS, ("unreachable", "h:2")], False, None),
    ],
)
def test_which_replica_gets_the_hedge_of_a_read(events, may_be_slow, expected):
    assert Story(events).health.other_reader(0, [3], may_be_slow=may_be_slow) == expected


@pytest.mark.parametrize(("down", "expected"), [(["h:2"], True), (["h:2", "h:3"], False)])
def test_a_partition_has_readers_while_one_replica_is_usable(down, expected):
    assert Story([LAGS, ("unreachable", *down)]).health.has_readers(0) == expected


@pytest.mark.parametrize(
    ("report", "ends"),
    [
        (("h:1", 0, False), 1),
        (("h:1", 300, False), 1),
        (("h:1", 900, True), 0),
        (("h:2", 0, False), 0),
    ],
)
def test_only_the_overloaded_node_itself_ends_its_overload(report, ends):
    health, calls = Story([]).health, []
    health.on_overload_end = lambda: lambda: calls.append(health.overloaded())
    health.record_delay("h:2", 300, False)
    health.record_delay("h:1", 900, True)
    health.record_delay(*report)
    assert calls == ends * [{}]


def test_a_delay_counts_for_its_node_and_an_overload_for_all_until_the_report_lapses():
    story = Story([("record_delay", "h:1", 900, True), ("wait", 10)])
    health = story.health
    health.record_delay("h:2", 300, False)
    assert [health.delay_s(each) for each in ("", "h:2", "h:3")] == [0.9, 0.9, 0.9]
    assert (health.note("h:1"), health.note("h:2")) == (
        ", overloaded",
        ", in an overloaded cluster",
    )
    story.wait(6)
    assert [health.delay_s(each) for each in ("", "h:2", "h:3")] == [0.3, 0.3, 0]
    assert (health.delay_s(), health.note("h:1")) == (0.3, "")
