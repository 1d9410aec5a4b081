"""Tests of the shop on a real cluster, which kvstore's pytest fixtures start."""

import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from fastapi.testclient import TestClient
from shop import Settings, app

from kvstore import Client, Codec, LocalCluster

pytestmark = pytest.mark.filterwarnings("error::kvstore.UsageWarning")


@pytest.fixture
def shop(
    kvstore_cluster: LocalCluster, kvstore_client: Client, monkeypatch: pytest.MonkeyPatch
) -> Iterator[TestClient]:
    """The running service. `kvstore_client` has emptied its cluster."""
    for name in list(os.environ):
        if name.startswith("KVSTORE_"):  # they may hold the credentials of another cluster
            monkeypatch.delenv(name)
    monkeypatch.setenv("KVSTORE_ENDPOINTS", kvstore_cluster.endpoints)
    monkeypatch.setenv("KVSTORE_TIMEOUT", "30")
    with TestClient(app) as client:
        yield client


def order(shop: TestClient, order_id: int, count: int = 1) -> int:
    """Orders tea, and returns the response's status."""
    response = shop.put(f"/orders/{order_id}", json={"product": "tea", "count": count})
    return int(response.status_code)


def test_concurrent_customers_buy_exactly_what_was_delivered(shop: TestClient) -> None:
    """Ten deliveries of two meet thirty orders of one."""
    with ThreadPoolExecutor(10) as pool:
        for _ in range(10):
            pool.submit(shop.post, "/products/tea/deliveries?count=2")
    with ThreadPoolExecutor(10) as pool:
        statuses = [pool.submit(order, shop, number) for number in range(30)]
    assert sorted(each.result() for each in statuses) == [200] * 20 + [409] * 10
    assert shop.get("/products").json() == {"tea": {"stock": 0}}


def test_a_repeated_order_counts_once_although_a_leader_dies(
    shop: TestClient, kvstore_client: Client, kvstore_cluster: LocalCluster
) -> None:
    """The customer did not get the first response, and tries again."""
    shop.post("/products/tea/deliveries?count=5")
    assert order(shop, 1) == 200
    kvstore_cluster.kill(kvstore_client.locate("shop/order/1").leader)
    assert order(shop, 1) == 200
    assert shop.get("/products").json() == {"tea": {"stock": 4}}


def test_new_settings_apply_without_a_restart(shop: TestClient, kvstore_client: Client) -> None:
    """The service learns of the change a moment after the put."""
    assert order(shop, 1, count=5) == 409
    config = kvstore_client.with_codec(Codec.of(Settings))
    config.put("shop/config/settings", Settings(order_count_max=2))
    deadline_s = time.monotonic() + 30
    while order(shop, 1, count=5) != 422:
        assert time.monotonic() < deadline_s
