"""The JSON state that the dashboard server sends to its page."""

from __future__ import annotations

import json

import pytest

from kvstore.client.admin.hot_keys import HotKey
from kvstore.cluster.ids import NodeId, PartitionId
from kvstore.dashboard.activity import (
    OPERATION_KINDS,
    ClusterActivity,
    NodeActivity,
    RateAndLatency,
)
from kvstore.dashboard.observer import PollResult
from kvstore.dashboard.page_state import (
    chart_rows,
    count_refusals,
    explain_unreachable,
    hot_keys_to_json,
    page_state,
)
from tests.dashboard.clusters import cluster_of

IDLE = dict.fromkeys(OPERATION_KINDS, RateAndLatency())


def activity(at_s: float, **refused_per_s: float) -> ClusterActivity:
    node = NodeActivity(IDLE, refused_per_s, 0.5, 1 << 20, 7, RateAndLatency())
    return ClusterActivity(at_s, IDLE, {NodeId("n1"): node}, duration_s=2.0)


def test_the_state_of_a_large_cluster_is_under_64_kib() -> None:
    view = PollResult(1.0, cluster_of(64, 1024), None, (), None)
    assert len(json.dumps(page_state(view, (), ()), separators=(",", ":"))) < 64 << 10


def test_a_node_that_is_down_has_no_figures_and_a_reason() -> None:
    view = PollResult(100.0, cluster_of(down="n2"), None, (), None)
    up, down, _ = page_state(view, [activity(99.0)], ())["nodes"]
    assert (up["state"], up["cpu"], up["connections"], up["notes"]) == ("up", 0.5, 7, [])
    assert (down["state"], down["cpu"], down["notes"]) == ("down", None, ["cannot connect"])


@pytest.mark.parametrize(
    ("problem", "reason"),
    [
        (
            "cannot connect to 10.0.0.1:7001: [Errno 111] Connection refused",
            "Its process has ended",
        ),
        (
            "cannot connect to 10.0.0.1:7001: [Errno 111] Connect call failed",
            "Its process has ended",
        ),
        ("Deadline Exceeded", "Silent: paused or cut off"),
        ("no connection within 1 s", "Silent: paused or cut off"),
        (
            "the node at 10.0.0.1:7001 is replica 4, not 2",
            "the node at 10.0.0.1:7001 is replica 4, not 2",
        ),
    ],
)
def test_an_unreachable_node_is_explained_in_plain_words(problem: str, reason: str) -> None:
    assert explain_unreachable(problem) == reason


def test_stale_figures_are_not_shown() -> None:
    view = PollResult(100.0, cluster_of(), None, (), None)
    assert page_state(view, [activity(20.0)], ())["nodes"][0]["cpu"] is None


def test_all_nodes_are_shown_as_down_after_a_failed_poll() -> None:
    picture = page_state(PollResult(100.0, cluster_of(), "no connection", (), None), (), ())
    assert {node["state"] for node in picture["nodes"]} == {"down"}


def test_chart_rows_include_only_samples_after_the_given_time() -> None:
    rows = chart_rows([activity(1.0), activity(3.0), activity(5.0, overloaded=2.0)], after_s=1.0)
    assert [row[:3] for row in rows] == [[3.0, 2.0, 0.0], [5.0, 2.0, 2.0]]


def test_refusals_are_counted_by_reason() -> None:
    moments = [activity(1.0, not_leader=1.0), activity(3.0, overloaded=3.0, not_leader=0.5)]
    assert list(count_refusals(moments).items()) == [("overloaded", 6), ("not_leader", 3)]


def test_a_binary_hot_key_has_a_printable_and_a_url_encoded_form() -> None:
    (key,) = hot_keys_to_json([HotKey(b"\x00\xff/<b>", PartitionId(1), 10.0, 0.5)])
    assert (key["text"], key["query"]) == ("\\x00\\xff/<b>", "%00%FF%2F%3Cb%3E")
