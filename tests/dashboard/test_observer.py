"""The observer keeps working with nodes that do not respond to all calls."""

import socket
from unittest.mock import AsyncMock, Mock

from kvstore import AsyncClient
from kvstore.client.admin.hot_keys import HotKey
from kvstore.dashboard.observer import ClusterObserver
from tests.client.fake_cluster import running


async def test_a_poll_of_an_unreachable_cluster_reports_the_problem() -> None:
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))  # and never listens
        async with AsyncClient(f"127.0.0.1:{silent.getsockname()[1]}", timeout_s=0.2) as kv:
            view = await ClusterObserver(kv).poll()
    assert view.status is None
    assert view.problem
    assert view.hot_keys == ()


async def test_nodes_that_report_no_metrics_still_have_a_status() -> None:
    async with running() as cluster, AsyncClient(cluster.endpoints) as kv:
        observer = ClusterObserver(kv)
        view = await observer.poll()
        await observer.poll()
    assert view.status is not None
    assert view.problem is None
    assert view.hot_keys_problem
    assert not observer.intervals


async def test_keys_whose_rate_would_be_displayed_as_zero_are_not_hot() -> None:
    keys = [HotKey(b"%d" % n, 0, per_s, 0.1) for n, per_s in enumerate((7.0, 0.3, 0.04))]
    observer = ClusterObserver(Mock(hot_keys=AsyncMock(return_value=keys)))
    assert await observer.fetch_hot_keys("reads") == (tuple(keys[:2]), None)
    assert await observer.fetch_hot_keys("bytes") == (tuple(keys[:1]), None)
