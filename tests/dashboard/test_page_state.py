"""The JSON state that the dashboard server sends to its page."""

import json
import socket
from dataclasses import replace
from unittest.mock import Mock

import pytest

from kvstore.client.admin.hot_keys import HotKey
from kvstore.client.admin.status_fetch import fetch_status
from kvstore.client.transport.channel import DirectChannel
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
from tests.cluster.partition.maps import map_of
from tests.dashboard.clusters import cluster_of

MAP = map_of(1, 1)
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


async def explanation_of(address):
    """What the page says about a node at `address`, which a real client has asked."""
    nodes = (replace(MAP.nodes[0], address=address),)
    channel = DirectChannel(address)
    status = await fetch_status(Mock(to=lambda _: channel), replace(MAP, nodes=nodes), 0.2)
    await channel.close()
    return explain_unreachable(status.nodes[0])


async def test_a_silent_node_is_told_from_one_that_has_ended():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        assert await explanation_of(address) == "Silent: paused or cut off"
    with socket.socket() as ended:
        ended.bind(("127.0.0.1", 0))
        assert (
            await explanation_of(f"127.0.0.1:{ended.getsockname()[1]}") == "Its process has ended"
        )


@pytest.mark.parametrize("problem", ["the token was refused", "[Errno 113] Connect call failed"])
def test_any_other_problem_of_a_node_is_shown_as_it_is(problem):
    assert explain_unreachable(replace(cluster_of().nodes[0], problem=problem)) == problem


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
