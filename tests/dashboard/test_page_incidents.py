"""The page in a real browser, beside real nodes that have users."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster
from tests.conftest import Command
from tests.dashboard.browsing import (
    dashboard,
    each_of,
    look_up,
    node_states,
    wait_for_headline,
    wait_for_text,
)
from tools.browser import Browser

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(partitions=2, secure=True) as running:
        yield running


def as_admin(cluster: LocalCluster) -> tuple[str, ...]:
    tls = cluster.tls
    return f"--tls-ca={tls.ca}", f"--tls-cert={tls.cert}", f"--tls-key={tls.key}"


def test_a_lookup_is_no_load_and_a_revoked_token_is_no_outage(
    browser: Browser, cluster: LocalCluster, command: Command, tmp_path: Path
) -> None:
    admin = *as_admin(cluster), f"--endpoints={cluster.endpoints}", "--timeout=60"
    assert command("user", "add", "watcher", *admin).code == 0
    token = command("user", "token", "watcher", *admin).out.decode().strip()
    (tmp_path / "token").write_text(token)
    login = f"--tls-ca={cluster.tls.ca}", f"--token-file={tmp_path / 'token'}"
    with dashboard(cluster.endpoints, *login) as (_, address), browser.open(address) as page:
        wait_for_headline(page, "All is well")
        look_up(page, "a key that the user may not read")
        wait_for_text(page, "#explained", "is in partition")
        for _ in range(2):
            before = page.text("#explained-at")
            page.until(f"document.getElementById('explained-at').innerText != '{before}'")
        assert page.text("#refusals").startswith("Nothing was refused")
        assert page.text("#callers-note") == "Nobody has called."

        assert command("user", "token", "watcher", f"--revoke={token}", *admin).code == 0
        wait_for_headline(page, "The cluster denies you access", 30)
        assert node_states(page) == ["unknown"] * 3
        assert each_of(page, "#events span")[0] == "The cluster denies you access"
        assert "No node answers" not in page.text("main")
        assert page.complaints == []


def test_an_outdated_copy_brings_no_good_news(
    browser: Browser, cluster: LocalCluster, command: Command, tmp_path: Path
) -> None:
    data = cluster.data_dir / "n3" / "data"
    cluster.stop("n3")
    shutil.copytree(data, tmp_path / "copy")
    cluster.start("n3")
    cluster.stop("n2")
    with Client(cluster.endpoints, tls=cluster.tls, timeout_s=60) as kv:
        kv.put_many({f"key/{number}": "only n1 and n3 have this" for number in range(20)})
    with (
        dashboard(cluster.endpoints, *as_admin(cluster)) as (_, address),
        browser.open(address) as page,
    ):
        wait_for_headline(page, "n2 is down; nothing was lost")
        cluster.stop("n3")
        wait_for_text(page, "#events", "2 partitions cannot be used")
        shutil.rmtree(data)
        (tmp_path / "copy").rename(data)
        cluster.start("n3", wait=False)
        wait_for_text(page, "#events", "n3 runs on an outdated copy of its data")
        assert node_states(page)[1:] == ["down", "outdated"]
        assert "can be used again" not in page.text("#events")
        look_up(page, "key/1")
        wait_for_text(page, "#explained", "n3 outdated")
        assert "session n1 (now)" in page.text("#explained")
    status = command("status", f"--endpoints={cluster.endpoints}", *as_admin(cluster)).out.decode()
    assert "a majority is missing: follow the advice on the outdated data of n3" in status
