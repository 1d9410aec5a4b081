"""The dashboard, `top`, `status` and `explain` say only what the nodes have shown."""

from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import get_args
from unittest.mock import AsyncMock, Mock

import pytest

from kvstore.cli.admin.status_summary import health_state
from kvstore.cli.top.top_figures import build_frame
from kvstore.client.admin.health import (
    NodeState,
    Severity,
    advice_on_majority,
    node_state,
    summarize_health,
)
from kvstore.client.admin.hot_keys import HotKey, HotSpot
from kvstore.client.explanation import explain_key
from kvstore.codec.read_only import ReadOnlyPrefix
from kvstore.dashboard.event_log import EventLog
from kvstore.dashboard.lookup import look_up
from kvstore.dashboard.observer import ClusterObserver, PollResult
from kvstore.dashboard.page_state import hot_keys_to_json, page_state
from tests.dashboard.canned import CannedClient
from tests.dashboard.clusters import cluster_of, cluster_with, with_drained, with_quorum

STATES = get_args(NodeState)
SERVE_NOTHING = {"down", "rejoining", "outdated", "frozen"}
USABLE_AGAIN = "All partitions can be used again"


def poll_of(status, problem=None, **more) -> PollResult:
    return PollResult(0.0, status, problem, (), None, **more)


def events_of(*polls: PollResult) -> list[tuple[Severity, str]]:
    log = EventLog()
    for poll in polls:
        log.record_poll(poll)
    return [(event.mood, event.text) for event in log.events]


@pytest.mark.parametrize("state", STATES)
def test_each_state_is_recognized_and_documented(state: NodeState) -> None:
    status = cluster_with(state)
    assert node_state(status, status.nodes[2]) == state
    assert f"`{state}`" in (Path(__file__).parents[2] / "docs/operate/monitoring.md").read_text()


@pytest.mark.parametrize("state", sorted(SERVE_NOTHING | {"unknown"}))
def test_no_read_is_offered_on_a_node_that_is_not_known_to_serve(state: NodeState) -> None:
    found = explain_key(b"key", cluster_with(state, down="n2"), None, None)
    assert not any("n3" in read["asks"] for read in found["reads"].values())
    assert not found["reads"]["linearizable"]["ready"]


def test_no_change_of_state_is_good_news_unless_the_node_serves_afterwards() -> None:
    for before, after in product(STATES, sorted(SERVE_NOTHING | {"unknown"})):
        polls = (poll_of(cluster_with(state, down="n2")) for state in ("down", before, after))
        first, *later = polls
        events = events_of(first, *later)[len(events_of(first, later[0])) :]
        assert Severity.GOOD not in dict(events), (before, after, events)
        assert before == after or any(text.startswith("n3 ") for _, text in events), (before, after)


def test_partitions_are_usable_again_only_once_their_leaders_confirm_a_majority() -> None:
    lost, electing = cluster_of(down="n2 n3"), cluster_of(down="n2", leaderless=1)
    polls = [*map(poll_of, (cluster_of(), lost, electing, cluster_of(down="n2"), cluster_of()))]
    said = [events_of(*polls[:end]).count((Severity.GOOD, USABLE_AGAIN)) for end in range(1, 6)]
    assert said == [0, 0, 0, 1, 1]


@pytest.mark.parametrize("state", STATES)
def test_a_majority_is_missing_only_if_two_of_three_nodes_are_known_not_to_vote(state) -> None:
    status = cluster_with(state, down="n2")
    leaderless = [with_quorum(replace(each, leader=None)) for each in status.partitions]
    status = replace(status, partitions=tuple(leaderless))
    is_lost = state in SERVE_NOTHING - {"frozen"}  # frozen nodes wait for a recovery that runs
    assert status.lacks_majority == is_lost
    assert (Severity.TROUBLE in dict(events_of(poll_of(cluster_of()), poll_of(status)))) == is_lost
    assert ("`kvstore recover`" in advice_on_majority(status)) == (state != "outdated")


def test_a_node_that_denies_access_is_not_called_down() -> None:
    status = cluster_with("unknown", down="n2")
    verdict = summarize_health(status)
    assert (verdict.mood, verdict.sentence) == ("unknown", "n2 is down; n3 denies you access")
    assert [*map(health_state, status.nodes)] == ["up", "down", "unknown"]


@pytest.mark.parametrize("why", ["is_refused", "is_replaced"])
def test_nodes_are_unknown_while_the_cluster_cannot_be_asked(why: str) -> None:
    status = cluster_of()
    poll = poll_of(status, "no", **{why: True})
    assert {node["state"] for node in page_state(poll, (), ())["nodes"]} == {"unknown"}
    assert {node.state for node in build_frame(poll, status, None, "reads").nodes} == {"unknown"}
    assert events_of(poll_of(status), poll, poll) == [(Severity.UNKNOWN, poll.verdict.sentence)]


async def test_a_login_that_ends_in_the_middle_of_a_poll_is_no_outage() -> None:
    status, denied = cluster_of(down="n1"), {"problem": "not valid", "problem_kind": "denied"}
    nodes = (status.nodes[0], *(replace(node, **denied) for node in status.nodes[1:]))
    poll = await ClusterObserver(CannedClient(replace(status, nodes=nodes))).poll()
    assert (poll.verdict.sentence, poll.problem) == ("The cluster denies you access", "not valid")


def test_all_keys_are_called_writable_only_if_they_are() -> None:
    status = cluster_of(down="n2")
    stuck = tuple(with_quorum(each, ("n2", "n3")) for each in status.partitions)
    standby = (ReadOnlyPrefix(b"", b"", "a mirror"),)
    found = (status, replace(status, partitions=stuck), replace(status, read_only=standby))
    assert [summarize_health(each).more[0] for each in found] == [
        "All keys can be read and written.",
        "Some reads and writes may wait or fail.",
        "All keys can be read.",
    ]


@pytest.mark.parametrize("state", ["up", "full", "degraded", "unfit", "overloaded", "draining"])
@pytest.mark.parametrize("spots", [(), (HotSpot(3, 0.9, (), "use finer tags"),)])
def test_no_notice_or_warning_hides_that_a_node_can_be_removed(state, spots) -> None:
    verdict = summarize_health(replace(with_drained(cluster_with(state), "n4"), hot_spots=spots))
    assert "n4 is empty, and can be removed" in " ".join((verdict.sentence, *verdict.more))


@pytest.mark.parametrize("down", ["", "n2"])
def test_a_drained_node_that_is_down_need_not_start_again(down: str) -> None:
    status = with_drained(cluster_of(down=down), "n4")
    nodes = (*status.nodes[:3], replace(status.nodes[3], problem="cannot connect"))
    more = summarize_health(replace(status, nodes=nodes)).more
    assert more[-1] == "n4 is empty, and can be removed: kvstore node remove n4"
    assert [each.split()[1] for each in more if each.startswith("Start")] == down.split()


def test_long_keys_that_differ_at_the_end_have_different_names() -> None:
    keys = [HotKey(b"x" * 4000 + b"%d" % number, 0, 1.0, 0.1) for number in range(8)]
    assert len({key["text"] for key in hot_keys_to_json(keys)}) == 8


@pytest.mark.parametrize(("is_open", "is_repeated"), [*product((False, True), repeat=2)])
async def test_a_lookup_reads_only_once_and_only_if_a_transaction_may_hold_the_key(
    monkeypatch: pytest.MonkeyPatch, is_open: bool, is_repeated: bool
) -> None:
    monkeypatch.setattr(
        "kvstore.client.explanation.holder_of", read := AsyncMock(return_value=None)
    )
    about = {name: {"open_transactions": int(is_open)} for name in ("n1", "n2", "n3")}
    poll = poll_of(cluster_of(about=about))
    await look_up(Mock(locate=AsyncMock()), poll, b"key", is_repeated=is_repeated)
    assert read.await_count == (is_open and not is_repeated)
