"""One gateway on a node of its own, for the tests that disturb neither."""

from collections.abc import Iterator

import pytest

from kvstore import Client, LocalCluster
from tests.http.support import Gateway, Http, run_gateway


@pytest.fixture(scope="package")
def node() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1) as running:
        yield running


@pytest.fixture(scope="package")
def gateway(node: LocalCluster) -> Iterator[Gateway]:
    with run_gateway(node.endpoints, "--allow-host=kv.test") as running:
        yield running


@pytest.fixture
def kv(node: LocalCluster) -> Iterator[Client]:
    """A client of the node, which is empty."""
    with Client(node.endpoints, timeout_s=60) as client:
        client.delete_many(list(client.scan_keys()))
        yield client


@pytest.fixture
def http(gateway: Gateway, kv: Client) -> Http:
    return gateway.http
