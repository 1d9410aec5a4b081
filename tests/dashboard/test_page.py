"""The dashboard in a real browser, while a cluster runs, fails and recovers."""

import json
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.client.admin.hot_keys import HotKey, HotSpot, advice_on
from kvstore.dashboard.guards import Secrets
from kvstore.local.ports import free_ports
from tests.dashboard.browsing import (
    confirm_first_change,
    dashboard,
    look_up,
    node_states,
    wait_for_headline,
    wait_for_text,
)
from tests.dashboard.canned import KEYS, CannedClient, served
from tests.dashboard.clusters import NODE_SHAPE, cluster_of
from tools.browser import Browser, Page

pytestmark = pytest.mark.process

HOSTILE = "<img src=x onerror=alert(1)>{tag}"


@pytest.fixture(scope="module")
def page(browser: Browser, cluster: LocalCluster) -> Iterator[Page]:
    with dashboard(cluster.endpoints) as (_, address), browser.open(address) as opened:
        wait_for_headline(opened, "All is well")
        yield opened


def test_the_page_loads_and_contacts_no_other_host(page: Page) -> None:
    page.until("document.querySelectorAll('#nodes tbody tr').length == 3")
    assert page.text("#ring").split()[-2:] == ["16", "partitions"]
    assert {address.split("/")[2] for address in page.asked} == {page.run("location.host")}
    assert page.run("location.hash") == "", "the secret was not removed from the URL"
    assert page.complaints == []


def test_the_charts_show_new_load(page: Page, cluster: LocalCluster) -> None:
    with Client(cluster.endpoints) as kv:
        for _ in range(10):
            kv.put_many({f"dashboard/{number}": "x" for number in range(100)})
    page.until(
        "[...document.querySelectorAll('#charts .curves .write')]"
        ".some((curve) => new Set(curve.getAttribute('d').match(/ [0-9.]+/g)).size > 1)"
    )


def test_a_key_is_explained_and_never_interpreted_as_html(page: Page) -> None:
    page.run(f"document.getElementById('key').value = {json.dumps(HOSTILE)}")
    page.run("document.getElementById('key').focus()")
    page.press("Enter")
    page.until("document.querySelector('#explained ul')")
    assert f"{HOSTILE} is in partition" in page.text("#explained")
    assert "linearizable" in page.text("#explained")
    assert page.run("document.querySelectorAll('#explained img').length") == 0


def test_a_change_is_made_after_it_was_confirmed(page: Page) -> None:
    button = "document.querySelector('#balance-changes button')"
    page.run(f"{button}.focus()")
    page.press("Enter")
    assert "Pause balance?" in page.text("#confirm")
    assert "is paused" not in page.text("#confirm")
    assert page.run("document.activeElement.innerText") == "Leave it", "Enter alone changes nothing"
    page.press("Tab")
    page.press("Enter")
    page.until("!document.getElementById('confirm').open")
    page.until(f"{button}.innerText == 'Resume balance'")
    page.run(f"{button}.click(); document.getElementById('confirm-yes').click()")
    page.until(f"{button}.innerText == 'Pause balance'")
    page.run(f"{button}.nextSibling.click(); document.getElementById('confirm-yes').click()")
    wait_for_text(page, "#changed", "eaders")


def test_the_page_shows_that_a_node_died_and_nothing_was_lost(
    page: Page, cluster: LocalCluster
) -> None:
    with Client(cluster.endpoints, timeout_s=30) as kv:
        key = next(key for key in map(str, range(999)) if kv.locate(key).leader == "n2")
    look_up(page, key)
    wait_for_text(page, "#explained", "led by n2")
    cluster.kill("n2")
    try:
        page.until("/led by n[13]/.test(document.getElementById('explained').innerText)", 30)
        assert page.text("#explained-at").startswith("As of ")
        wait_for_headline(page, "n2 is down; nothing was lost", within_s=10)
        wait_for_headline(page, "16 partitions are served by 2 of 3 replicas")
        assert "down" in page.text("#nodes tr[data-place='1']")
    finally:
        cluster.start("n2")
    wait_for_headline(page, "All is well")
    assert "n2 answers again" in page.text("#events")


def test_figures_are_marked_stale_while_the_cluster_is_paused(
    page: Page, cluster: LocalCluster
) -> None:
    for node in cluster.node_ids:
        cluster.pause(node)
    try:
        wait_for_headline(page, "None of the 3 nodes answers")
        page.until("document.body.classList.contains('is-old')")
        assert "Figures from" in page.text("#freshness")
        wait_for_text(page, "#advice", "Unknown until the nodes report again")
        look_up(page, "key")
        wait_for_text(page, "#explained", "None of the 3 nodes answers.")
    finally:
        for node in cluster.node_ids:
            cluster.resume(node)
    wait_for_headline(page, "All is well")
    page.until("!document.body.classList.contains('is-old')")


def test_the_page_reconnects_after_a_restart_of_all_nodes(
    page: Page, cluster: LocalCluster
) -> None:
    cluster.kill_all()
    try:
        wait_for_headline(page, "None of the 3 nodes answers")
    finally:
        cluster.up()
    wait_for_headline(page, "All is well")
    assert page.complaints == []


def test_the_command_ends_at_ctrl_c_and_the_page_says_so(
    browser: Browser, cluster: LocalCluster
) -> None:
    with dashboard(cluster.endpoints) as (command, address), browser.open(address) as page:
        wait_for_headline(page, "All is well")
        command.send_signal(signal.SIGINT)
        assert command.wait(10) == 0
        assert command.stderr is not None
        assert "Traceback" not in command.stderr.read()
        wait_for_headline(page, "This page has lost its server")


@pytest.fixture(scope="module")
def large(browser: Browser) -> Iterator[Page]:
    """64 nodes with 1,024 partitions."""
    canned = CannedClient(cluster_of(64, 1024, down="n7"))
    with (
        served(canned, f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}") as address,
        browser.open(address) as page,
    ):
        wait_for_headline(
            page, "n7 is down; nothing was lost; 48 partitions are served by 2 of 3 replicas"
        )
        yield page


def test_a_large_cluster_is_drawn_quickly(large: Page) -> None:
    large.until("document.querySelectorAll('#nodes tbody tr').length == 64")
    assert large.text("#nodes tbody tr").startswith("n7"), "nodes that are down come first"
    assert large.text("#ring").split() == ["1,024", "partitions"]
    took_ms = large.run(
        "new Promise((done) => {"
        " const began = performance.now(); const ring = document.getElementById('ring');"
        " ring.focus(); ring.dispatchEvent(new KeyboardEvent('keydown', { key: 'ArrowRight' }));"
        " requestAnimationFrame(() => done(performance.now() - began)); })"
    )
    assert took_ms < 500
    assert large.text("#ring-detail").startswith("Partition 0: n1 leads, copies on n2, n3.")


def test_names_of_hot_keys_are_only_text(large: Page) -> None:
    large.until(f"document.querySelectorAll('#hot-keys button').length == {len(KEYS)}")
    assert "<img src=x onerror=alert(1)>" in large.text("#hot-keys")
    assert large.run("document.querySelectorAll('#hot-keys img').length") == 0
    assert large.complaints == []


def test_names_of_callers_are_only_text(large: Page) -> None:
    wait_for_text(large, "#callers", "<img src=x onerror=alert(1)>`a` --b\\u202e")
    assert large.run("document.querySelectorAll('#callers td *').length") == 0
    assert large.complaints == []


@pytest.mark.parametrize("width", [390, 1024, 1360, 1900, 2560])
def test_the_page_needs_no_horizontal_scrolling(large: Page, width: int) -> None:
    large.resize(width, 900)
    large.until(f"document.documentElement.clientWidth == {width}")
    assert large.run("document.documentElement.scrollWidth") == width


def test_all_controls_are_keyboard_accessible_and_labelled(large: Page) -> None:
    unnamed = large.run(
        "[...document.querySelectorAll('button, input, select, [tabindex=\"0\"]')]"
        ".filter((each) => each.checkVisibility() && !each.innerText"
        " && !each.getAttribute('aria-label') && !each.getAttribute('aria-labelledby'))"
        ".map((each) => each.outerHTML)"
    )
    assert unnamed == []
    large.run("document.activeElement.blur()")
    reached = set()
    for _ in range(20):
        large.press("Tab")
        reached.add(large.run("document.activeElement.id"))
    assert {"theme", "ring", "nodes", "hot-by", "key"} <= reached


def test_the_theme_follows_the_system_until_the_user_chooses_one(large: Page) -> None:
    colour = "getComputedStyle(document.body).backgroundColor"
    large.prefer("light")
    light = large.run(colour)
    large.prefer("dark")
    dark = large.run(colour)
    large.run("document.getElementById('theme').click()")
    assert large.run(colour) == light != dark


def test_commands_in_the_advice_are_shown_as_code(browser: Browser) -> None:
    canned = CannedClient(cluster_of(down="n1 n2"))
    with (
        served(canned, f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}") as address,
        browser.open(address) as page,
    ):
        page.until("document.querySelector('#more code')?.textContent == 'kvstore recover'")
        assert "`" not in page.text("#more")


def test_no_sentence_follows_a_command_on_its_line(browser: Browser) -> None:
    canned = CannedClient(cluster_of(down="n2"))
    with (
        served(canned, f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}") as address,
        browser.open(address) as page,
    ):
        page.until("document.getElementById('more').innerText.includes('--dead')")
        assert "kvstore node remove n2 --dead\n" in page.text("#more")


def test_the_page_works_at_its_secret_address_to_which_the_ticket_leads(
    browser: Browser, cluster: LocalCluster
) -> None:
    secrets = Secrets(root="/root", changes="changes", ticket="/ticket")
    with (
        served(AsyncClient(cluster.endpoints), secrets=secrets) as address,
        browser.open(f"{address}ticket") as opened,
    ):
        opened.until("location.pathname == '/root/'")
        opened.until("document.querySelectorAll('#nodes tbody tr').length == 3")
        assert opened.run("sessionStorage.getItem('kvstore-secret')") == "changes"


def test_a_long_hash_tag_stays_text_within_the_page_and_its_key_is_explained_in_view(
    browser: Browser,
) -> None:
    tag = "`a` --force" + "W" * 1000
    keys = [HotKey(f"{{{tag}}}/{number}".encode(), 3, 10.0, 0.1) for number in range(6)]
    spot = HotSpot(3, 0.9, tuple(keys), advice_on(keys, 60, is_read=True))
    canned = CannedClient(replace(cluster_of(), hot_spots=(spot,)))
    canned.hot, canned.busy = keys, 3
    with (
        served(canned, f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}") as address,
        browser.open(address, width=900, height=500) as page,
    ):
        for place in ("#more", "#advice"):
            wait_for_text(page, place, "{`a` --force" + "W" * 29 + "…}")
            assert page.run(f"document.querySelectorAll('{place} code').length") == 0
        assert "averages over the last minute or two" in page.text("#advice")
        page.run("document.querySelector('#hot-keys button').click()")
        wait_for_text(page, "#explained", "W}/0 is in partition")
        page.until("document.querySelector('#explained p').getBoundingClientRect().bottom <= 500")
        assert page.run("document.documentElement.scrollWidth") <= 900
        assert page.run("hot.scrollWidth <= hot.clientWidth")


def test_a_drained_node_can_be_removed_and_is_not_up_while_the_cluster_lacks_a_majority(
    browser: Browser,
) -> None:
    status = cluster_of()
    drained = replace(NODE_SHAPE, is_draining=True, votes=False)
    shape = replace(status.shape, nodes={**status.shape.nodes, "n3": drained})
    canned = CannedClient(replace(status, shape=shape))
    with (
        served(canned, secrets=Secrets(changes="secret")) as address,
        browser.open(f"{address}#changes=secret") as page,
    ):
        wait_for_headline(page, "n3 is empty, and can be removed")
        wait_for_text(page, "#nodes", "End drain")
        canned.found = replace(cluster_of(down="n1 n2"), shape=None)
        wait_for_headline(page, "n1 and n2 are down")
        assert "draining" in page.text("#nodes tr[data-place='2']")
        assert page.run("document.querySelectorAll('#nodes button').length") == 0


def test_the_page_takes_a_new_secret_and_tells_a_new_cluster_from_an_outage(
    browser: Browser,
) -> None:
    port, listen = free_ports("127.0.0.1", 2)
    with ExitStack() as first, ExitStack() as running:
        cluster = first.enter_context(LocalCluster(nodes=1, partitions=1, base_port=port))
        with dashboard(cluster.endpoints, listen=f"127.0.0.1:{listen}") as (_, address):
            page = running.enter_context(browser.open(address))
            wait_for_text(page, "#balance-changes", "Pause balance")
        _, address = running.enter_context(
            dashboard(cluster.endpoints, listen=f"127.0.0.1:{listen}")
        )
        page.until("performance.getEntriesByType('navigation')[0]?.type == 'reload'")
        page.run(f"location.href = {json.dumps(address)}")
        page.until("location.hash == ''")
        confirm_first_change(page)
        wait_for_text(page, "#changed", "Rebalancing is paused")
        first.close()
        with LocalCluster(nodes=1, partitions=1, base_port=port):
            wait_for_headline(page, "Another cluster runs here now", 30)
            assert node_states(page) == ["unknown"]


def test_an_admin_sees_callers_and_scans_on_a_cluster_with_tls_and_users(browser: Browser) -> None:
    with LocalCluster(nodes=1, partitions=2, secure=True) as cluster:
        tls = cluster.tls
        with Client(cluster.endpoints, tls=tls, timeout_s=30, name=HOSTILE) as kv:
            kv.put_many({f"report/{number}": "" for number in range(500)})
            kv.count(prefix="report/")
        login = f"--tls-ca={tls.ca}", f"--tls-cert={tls.cert}", f"--tls-key={tls.key}"
        with dashboard(cluster.endpoints, *login) as (_, address), browser.open(address) as page:
            wait_for_text(page, "#callers", HOSTILE)
            assert page.text("#callers tbody td:nth-child(3)") == "admin"
            page.run("document.getElementById('hot-by').value = 'scans'")
            wait_for_text(page, "#hot-keys", "keys/s")
            assert page.text("#hot-keys code") == "report/"
            assert page.complaints == []
