"""The pytest plugin that comes with kvstore: a real cluster, emptied for each test's clients.

Every pytest run loads this module if kvstore is installed. So it imports neither gRPC nor the
client until a test requests one of the fixtures.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any, Final

import pytest

from kvstore.testing.freshness import CLIENT_TIMEOUT_S, EVERYTHING, Freshness

if TYPE_CHECKING:
    from kvstore import Client
    from kvstore.local import LocalCluster

_PARTITIONS: Final = 4
_SEGMENT_BYTES: Final = 8 << 20
_READY_TIMEOUT_S: Final = 120.0
_FAULTY_GATEWAY_TIMEOUT_S: Final = 4.0
"""Below redis-py's socket timeout of 5 s, or a program's retry would wait behind the lost write."""
_ASYNCIO_PLUGINS: Final = ("asyncio", "pytest_asyncio.plugin")
"""The names under which pytest-asyncio may have been loaded."""
_FAULTY_CLUSTER: Final = pytest.StashKey["LocalCluster | None"]()


def pytest_configure(config: pytest.Config) -> None:
    """Registers the async fixture if pytest-asyncio is active."""
    if any(map(config.pluginmanager.hasplugin, _ASYNCIO_PLUGINS)):
        from kvstore.testing import asyncio_fixtures  # noqa: PLC0415 - it needs pytest-asyncio

        config.pluginmanager.register(asyncio_fixtures, "kvstore-asyncio")


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Ends the network faults of earlier tests, before any fixture of this test runs."""
    if cluster := item.config.stash.get(_FAULTY_CLUSTER, None):
        cluster.heal()


@pytest.fixture(scope="session")
def kvstore_cluster_options() -> dict[str, Any]:
    """The LocalCluster arguments of `kvstore_cluster`. Override this fixture in conftest.py."""
    return {
        "nodes": 3,
        "partitions": _PARTITIONS,
        "settings": {"commit_log_segment_bytes": _SEGMENT_BYTES},
        "ready_timeout_s": _READY_TIMEOUT_S,
    }


@pytest.fixture(scope="session")
def kvstore_cluster(
    kvstore_cluster_options: dict[str, Any], pytestconfig: pytest.Config
) -> Iterator[LocalCluster]:
    """A cluster of real nodes on free local ports, shared by the whole test session.

    Its data is in a temporary directory, which is deleted at the end.
    """
    from kvstore.local import LocalCluster  # noqa: PLC0415 - only when a test needs it

    _prepare_nodes_visibly(pytestconfig)
    with LocalCluster(**kvstore_cluster_options) as cluster:
        if kvstore_cluster_options.get("network_faults"):
            pytestconfig.stash[_FAULTY_CLUSTER] = cluster
        yield cluster
        pytestconfig.stash[_FAULTY_CLUSTER] = None


def _prepare_nodes_visibly(config: pytest.Config) -> None:
    """Installs what the nodes need, if anything, without letting pytest capture that news."""
    from kvstore.errors import ConfigurationError  # noqa: PLC0415 - only when a test needs it
    from kvstore.local.node_python import prepare_nodes  # noqa: PLC0415
    from kvstore.server.node.platform_check import check_node_platform  # noqa: PLC0415

    check_node_platform()
    capture = config.pluginmanager.get_plugin("capturemanager")
    try:
        with capture.global_and_fixture_disabled() if capture else nullcontext():
            prepare_nodes()
    except ConfigurationError as problem:
        raise pytest.fail.Exception(str(problem), pytrace=False) from None


@pytest.fixture
def kvstore_freshness(kvstore_cluster: LocalCluster, pytestconfig: pytest.Config) -> Freshness:
    """Restarts or resumes the nodes that an earlier test stopped or paused.

    Returns the flag by which the client fixtures empty the cluster only once per test.
    """
    if pytestconfig.stash.get(_FAULTY_CLUSTER, None) and kvstore_cluster.heal():
        pytest.fail(
            "a network fault began before the cluster was emptied for this test: cause the fault"
            " in the test, or in a function-scoped fixture that requests kvstore_client",
            pytrace=False,
        )
    make_whole(kvstore_cluster)
    return Freshness()


@pytest.fixture
def kvstore_client(kvstore_cluster: LocalCluster, kvstore_freshness: Freshness) -> Iterator[Client]:
    """A Client of `kvstore_cluster`, which is empty when the test begins."""
    from kvstore import Client  # noqa: PLC0415 - only when a test needs it

    with Client(
        kvstore_cluster.endpoints, timeout_s=CLIENT_TIMEOUT_S, tls=kvstore_cluster.tls
    ) as client:
        if not kvstore_freshness.done:
            client.delete_range(start=EVERYTHING)
            kvstore_freshness.done = True
        yield client


@pytest.fixture
def kvstore_redis_url(
    kvstore_cluster: LocalCluster, kvstore_client: Client, pytestconfig: pytest.Config
) -> str:
    """The URL of a Redis gateway on `kvstore_cluster`, which is empty when the test begins."""
    has_faults = pytestconfig.stash.get(_FAULTY_CLUSTER, None) is not None
    timeout_s = _FAULTY_GATEWAY_TIMEOUT_S if has_faults else CLIENT_TIMEOUT_S
    return kvstore_cluster.start_redis(timeout_s=timeout_s)


@pytest.fixture
def kvstore_async_client() -> None:
    """Fails the test. With pytest-asyncio, the fixture in `asyncio_fixtures` overrides this one."""
    pytest.fail("kvstore_async_client needs pytest-asyncio, which is not installed", pytrace=False)


def make_whole(cluster: LocalCluster) -> None:
    """Heals the network, resumes paused nodes, starts stopped nodes, and waits until all serve."""
    from kvstore.local import ProcessState  # noqa: PLC0415 - only when a test needs it

    cluster.heal()
    reports = cluster.status()
    for report in reports:
        if report.state is ProcessState.PAUSED:
            cluster.resume(report.node_id)
    if not all(report.serving for report in reports):
        cluster.up()
