"""The cluster is polled often while a page is open, and rarely otherwise."""

import asyncio
from typing import cast

import pytest

from kvstore import AsyncClient
from kvstore.dashboard import poller
from kvstore.dashboard.observer import ClusterObserver
from kvstore.dashboard.poller import Poller
from tests.dashboard.canned import CannedClient
from tests.dashboard.clusters import cluster_of
from tests.support.waiting import until


async def test_the_poller_idles_until_a_page_sends_a_request(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(poller, "_INTERVAL_S", 0.01)
    monkeypatch.setattr(poller, "_OPEN_FOR_S", 0.05)
    canned = CannedClient(cluster_of())
    watching = Poller(ClusterObserver(cast("AsyncClient", canned)))
    task = asyncio.create_task(watching.run())
    await until(lambda: watching.is_idle)
    polls = canned.polls
    await asyncio.sleep(0.1)
    assert canned.polls == polls
    watching.on_page_request()
    await until(lambda: canned.polls > polls)
    task.cancel()


async def test_a_node_that_misses_one_poll_is_not_reported_as_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(poller, "_INTERVAL_S", 0.01)
    monkeypatch.setattr(poller, "_RECHECK_DELAY_S", 0.0)
    canned = CannedClient(cluster_of())
    watching = Poller(ClusterObserver(cast("AsyncClient", canned)))
    task = asyncio.create_task(watching.run())
    await until(lambda: watching.poll_count > 0)
    canned.late = "n2"
    await until(lambda: not canned.late)
    seen = watching.poll_count
    await until(lambda: watching.poll_count > seen)
    assert not watching.event_log.events
    task.cancel()
