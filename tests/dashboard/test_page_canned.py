"""The page in a real browser, fed with constructed states of a cluster."""

import asyncio
import time
from collections.abc import Iterator
from dataclasses import replace
from threading import Event
from types import SimpleNamespace
from typing import get_args

import pytest

from kvstore.client.admin.health import NodeState
from kvstore.client.admin.hot_keys import HotKey, HotSpot
from kvstore.dashboard import observer, poller
from kvstore.dashboard.guards import Secrets
from kvstore.errors import Unavailable
from kvstore.local.ports import free_ports
from kvstore.server.replica.requests import SectionStatus
from tests.dashboard.browsing import (
    confirm_first_change,
    each_of,
    look_up,
    node_states,
    wait_for_headline,
    wait_for_text,
)
from tests.dashboard.canned import CannedClient, served
from tests.dashboard.clusters import cluster_of, cluster_with, with_drained
from tests.support.waiting import block_until
from tools.browser import Browser, Page

pytestmark = pytest.mark.process

WIDTHS = (390, 1280, 1920)
CARTS = [f"shop/{{tenant-0042}}/cart/item-{number}" for number in range(8)]
SPOT = HotSpot(3, 0.9, (), "use finer tags")


@pytest.fixture(autouse=True)
def _quick_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(poller, "_INTERVAL_S", 0.1)
    monkeypatch.setattr(poller, "_RECHECK_DELAY_S", 0.0)


@pytest.fixture
def canned() -> CannedClient:
    return CannedClient(cluster_of())


@pytest.fixture
def listen() -> str:
    return f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"


@pytest.fixture
def page(browser: Browser, canned: CannedClient, listen: str) -> Iterator[Page]:
    with (
        served(canned, listen, Secrets(changes="secret")) as address,
        browser.open(f"{address}#changes=secret") as opened,
    ):
        opened.run("{ const wait = setTimeout; setTimeout = (then, ms) => wait(then, ms / 5); }")
        wait_for_headline(opened, "All is well")
        yield opened
        assert opened.complaints == []


def report(canned: CannedClient, status) -> None:
    """Returns once the dashboard has seen `status`."""
    canned.found, polls = status, canned.polls
    block_until(lambda: canned.polls > polls + 2)


def show_keys(page: Page, canned: CannedClient, rates: dict[str, int]) -> list[str]:
    """Reports these hot keys, hottest first, and returns the names that the page then lists."""
    hottest = sorted(rates, key=lambda key: -rates[key])
    canned.hot = [HotKey(key.encode(), 3, rates[key], 0.1) for key in hottest]
    wait_for_text(page, "#hot-keys", f"{rates[hottest[0]]} reads/s")
    return each_of(page, "#hot-keys code")


def test_all_events_and_names_can_be_read_at_each_width(page: Page, canned: CannedClient) -> None:
    for down in ("n1 n2", "") * 4:
        report(canned, cluster_of(down=down))
    page.until("events.children.length >= 20")
    names = [*CARTS, "two  spaces", "two spaces"]
    assert show_keys(page, canned, dict.fromkeys(names, 77)) == names
    assert each_of(page, "#hot-keys code", "title") == names
    for width in WIDTHS:
        page.resize(width, 1080)
        page.until(f"document.documentElement.clientWidth == {width}")
        assert page.run("document.documentElement.scrollWidth") == width
        assert 200 < page.run("events.clientHeight") < min(600, page.run("events.scrollHeight"))
        assert page.run("getComputedStyle(events).overflowY") == "auto"
        assert max(each_of(page, "#events time", "scrollWidth - each.clientWidth")) == 0
        assert page.run(LINES_OF_TIMES) == 1
        assert max(each_of(page, "#hot-keys code", "scrollWidth - each.clientWidth")) == 0


LINES_OF_TIMES = """Math.max(...[...document.querySelectorAll('#events time')].map((each) => {
  const range = new Range();
  range.selectNodeContents(each);
  return range.getClientRects().length;
}))"""


def test_each_state_of_a_node_has_its_word_and_its_colour(page: Page, canned: CannedClient) -> None:
    for state in get_args(NodeState):
        canned.found = cluster_with(state)
        page.until(
            f"document.querySelector('#nodes tr[data-place=\"2\"]').dataset.state == '{state}'"
        )
        assert node_states(page)[2] == state
        state_cell, plain = each_of(
            page, "[data-place='2'] td", "computedStyleMap().get('color') + ''"
        )[:2]
        assert state_cell != plain, state
        is_hollow = page.run("!!document.querySelector('#ring .gone')")
        assert is_hollow == (state in ("down", "rejoining", "outdated", "frozen")), state


def test_what_no_node_has_reported_is_unknown(page: Page, canned: CannedClient) -> None:
    canned.found = replace(cluster_of(down="n1 n2"), shape=None)
    wait_for_text(page, "#balance", "Whether partitions move is unknown.")
    canned.found = None
    wait_for_text(page, "#callers-note", "Unknown until the nodes report again.")
    table, note = each_of(page, "#callers, #callers-note", "getBoundingClientRect().toJSON()")
    assert note["top"] >= table["bottom"], "the table covers the note"


def test_a_tab_forgets_the_former_run_of_the_command(
    browser: Browser, canned: CannedClient, listen: str
) -> None:
    curves = "[...document.querySelectorAll('.curves path')].some((each) => each.getAttribute('d'))"
    with browser.open("data:,") as page:
        with served(canned, listen) as address:
            page.call("Page.navigate", url=address)
            page.until(curves)
        idle = CannedClient(replace(cluster_of(), cluster_id="another"))
        idle.node_metrics = lambda timeout_s: asyncio.sleep(0, ())
        with served(idle, listen):
            wait_for_text(page, "#cluster-facts", "another")
            assert not page.run(curves)
            assert "connections" not in page.text("#cluster-facts")
            assert page.text("#refusals") == "Refusals are unknown."


@pytest.mark.parametrize(("before", "after"), [("/old", "/new"), ("/old", "")])
def test_a_tab_whose_address_has_ended_says_to_open_the_new_one(
    browser: Browser, canned: CannedClient, listen: str, before: str, after: str
) -> None:
    with browser.open("data:,") as page:
        with served(canned, listen, Secrets(root=before)):
            page.call("Page.navigate", url=f"http://{listen}{before}")  # the slash is optional
            wait_for_headline(page, "All is well")
        with served(canned, listen, Secrets(root=after)):
            wait_for_headline(page, "The dashboard has a new address")
            assert page.run("document.body.classList.contains('is-old')")
            page.call("Page.reload")
            wait_for_text(page, "p", "Open the address that kvstore dashboard has printed")
            assert "/new" not in page.run("document.documentElement.outerHTML")


def test_a_drained_node_stays_removable(page: Page, canned: CannedClient) -> None:
    canned.busy, status = 3, with_drained(cluster_of(), "n4")
    canned.found = replace(status, hot_spots=(SPOT,))
    wait_for_headline(page, "of all operations; n4 is empty, and can be removed")
    nodes = (*status.nodes[:3], replace(status.nodes[3], problem="cannot connect"))
    canned.found = replace(status, nodes=nodes)
    wait_for_text(page, "#more code", "kvstore node remove n4")
    assert "Start" not in page.text("#more")


def test_hot_keys_move_only_for_a_clear_lead_and_never_under_the_pointer(
    page: Page, canned: CannedClient
) -> None:
    assert show_keys(page, canned, {"a": 102, "b": 101, "c": 100}) == ["a", "b", "c"]
    assert show_keys(page, canned, {"a": 95, "b": 105, "c": 110}) == ["a", "b", "c"]
    assert show_keys(page, canned, {"a": 95, "b": 105, "c": 200}) == ["c", "a", "b"]
    page.run("hot.scrollIntoView()")
    box = page.run("document.querySelector('#hot-keys button').getBoundingClientRect().toJSON()")
    page.point(box["x"] + 9, box["y"] + 9)
    assert show_keys(page, canned, {"b": 900, "d": 500, "a": 95}) == ["c", "a", "b"]
    assert each_of(page, "#hot-keys span")[0] == "no longer listed"
    page.point(0, 0)
    assert show_keys(page, canned, {"b": 901, "d": 500, "a": 95}) == ["b", "d", "a"]


def test_a_lookup_follows_the_cluster_until_it_is_cleared(page: Page, canned: CannedClient) -> None:
    look_up(page, "two  spaces")
    wait_for_text(page, "#explained", "two  spaces is in partition")
    canned.found = cluster_with("outdated")
    wait_for_text(page, "#explained", "n3 outdated")
    page.run("document.getElementById('lookup-end').click()")
    canned.found = cluster_of()
    wait_for_headline(page, "All is well")
    assert page.text("#explained") + page.text("#explained-at") == ""


def test_a_change_that_was_sent_cannot_be_left_and_keeps_its_error(
    page: Page, canned: CannedClient
) -> None:
    may_end = Event()

    async def fail_slowly(*_change: str, timeout_s: float) -> None:
        await asyncio.to_thread(may_end.wait, 60)
        raise Unavailable("no leader: see `kvstore status`")

    canned.reshape = fail_slowly
    is_open = "document.getElementById('confirm').open"
    confirm_first_change(page)
    try:
        assert each_of(page, "#confirm button", "disabled") == [True, True]
        for _ in range(3):
            page.press("Escape")
        assert page.run(is_open)
        page.run("document.getElementById('confirm').close()")  # as Escape does in older browsers
        page.until(is_open)
    finally:
        may_end.set()
    wait_for_text(page, "#confirm-problem", "no leader: see kvstore status")
    page.press("Escape")
    page.until(f"!{is_open}")
    page.run("document.querySelector('#balance-changes button').click()")
    assert page.text("#confirm-problem") == ""
    assert each_of(page, "#confirm button") == ["Leave it", "Pause balance"]


def test_the_notice_of_a_hot_partition_ends_with_its_load(
    page: Page, canned: CannedClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(observer, "_COOLED_AFTER_S", 0.5)
    canned.busy, canned.found = 3, replace(cluster_of(), hot_spots=(SPOT,))
    for place in ("h1", "#advice"):
        wait_for_text(page, place, "90% of all operations")
    canned.busy = None  # the nodes' averages still show the load
    page.until("!document.querySelector('main').innerText.includes('of all operations')")


def test_each_refusal_is_put_in_words_and_forgotten_after_a_quarter_of_an_hour(
    page: Page, canned: CannedClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    reasons = {each.name.lower() for each in SectionStatus} - {"ok", "ask_leaders"} | {"queue_full"}
    canned.refusals = dict.fromkeys(reasons, 1)
    page.until(f"refusals.children.length == {len(reasons) + 1}")
    assert not reasons & {line.partition(" × ")[2] for line in each_of(page, "#refusals p")}
    later = SimpleNamespace(time=lambda: time.time() + 17 * 60, monotonic=time.monotonic)
    monkeypatch.setattr(observer, "time", later)
    wait_for_text(page, "#refusals", "Nothing was refused")
    assert "M-" not in each_of(page, ".curves .refused", "getAttribute('d')")[0], (
        "left of the chart"
    )
