"""The observer keeps working with unreachable or older nodes."""

from __future__ import annotations

import socket

from kvstore.client import AsyncClient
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


async def test_nodes_of_an_older_release_have_a_status_and_no_metrics() -> None:
    async with running() as cluster, AsyncClient(cluster.endpoints) as kv:
        observer = ClusterObserver(kv)
        view = await observer.poll()
        await observer.poll()
    assert view.status is not None
    assert view.problem is None
    assert view.hot_keys_problem
    assert not observer.intervals
