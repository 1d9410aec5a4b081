"""What a job of a real queue costs in round trips to the cluster and in log entries."""

import asyncio
import inspect
import socket
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from benchmarks.redis.applications.workloads import WORKLOADS
from kvstore import AsyncClient, LocalCluster
from kvstore.client.txn.commit.parts import anchor_of
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.local.plan import HOST
from tests.redis.libraries.test_job_queues import needs_bullmq

pytestmark = pytest.mark.process

PARTITIONS = 16
JOBS = 60
TIMEOUT_S = 60
UNCOUNTED = ("aclose", "cluster_map", "get", "get_record")
"""Calls without a round trip, and reads of one key, which polling makes depend on the time."""


class Counting:
    """A client or transaction that counts the calls which wait for the cluster."""

    def __init__(self, target: Any, calls: Counter[str]) -> None:
        self._target = target
        self._calls = calls

    def begin(self, **options: Any) -> Counting:
        return Counting(self._target.begin(**options), self._calls)

    async def __aenter__(self) -> Counting:
        await self._target.__aenter__()
        return self

    async def __aexit__(self, *error: Any) -> None:
        await self._target.__aexit__(*error)

    def __getattr__(self, name: str) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            result = getattr(self._target, name)(*arguments, **options)
            self._calls[name] += inspect.isawaitable(result) and name not in UNCOUNTED
            return result

        return call


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=PARTITIONS, ready_timeout_s=TIMEOUT_S) as cluster:
        yield cluster


async def log_entries(kv: AsyncClient) -> int:
    anchors = [anchor_of(each, PARTITIONS) for each in range(PARTITIONS)]
    return sum([(await kv.read(anchor)).receipt.index for anchor in anchors])


@pytest.mark.parametrize(
    ("workload", "prefix", "calls_max", "entries_max"),
    [
        ("celery", "celery/", 10, 25),
        ("rq", "{rq}/", 28, 22),
        pytest.param("bullmq", "bullmq/", 5, 40, marks=needs_bullmq),
    ],
)
async def test_the_cost_of_a_job_is_bounded(
    node: LocalCluster, workload: str, prefix: str, calls_max: float, entries_max: float
) -> None:
    calls: Counter[str] = Counter()

    def connect(_token: str | None) -> Any:
        return Counting(AsyncClient(node.endpoints, timeout_s=TIMEOUT_S), calls)

    async with (
        AsyncClient(node.endpoints, timeout_s=TIMEOUT_S) as kv,
        RedisGateway(connect, GatewaySettings(prefix.encode(), TIMEOUT_S)) as gateway,
    ):
        bound = socket.create_server((HOST, 0))
        await gateway.listen(bound)
        before = await log_entries(kv)
        url = f"redis://{HOST}:{bound.getsockname()[1]}"
        await asyncio.to_thread(WORKLOADS[workload].run, url, JOBS)
        entries = await log_entries(kv) - before
    assert calls.total() / JOBS <= calls_max, +calls
    assert entries / JOBS <= entries_max
