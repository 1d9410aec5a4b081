from collections.abc import AsyncIterator, Iterator
from random import Random

import pytest

from kvstore import AsyncClient
from kvstore.client.sync import direct
from kvstore.client.transport import node_health
from kvstore.net.http2 import calls
from tests.client.background import BackgroundCluster, in_background
from tests.client.fake_cluster import FakeCluster, running
from tests.support import solo_time

HOUR_MS = 3_600_000


@pytest.fixture(autouse=True)
def without_real_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leaves the event loop's clock as the only one (see `solo_time`). Locks and near caches read
    it, and gRPC's servers, which cancel calls by the real clock, get a timeout of an hour."""
    monkeypatch.setitem(AsyncClient.__init__.__kwdefaults__, "boot_time", solo_time.boot_time)
    monkeypatch.setattr(calls, "_round_down_timeout", lambda _timeout_ms: HOUR_MS)
    monkeypatch.setattr(direct, "_TIMEOUT_MS", HOUR_MS)
    monkeypatch.setattr(direct, "_CONNECT_S", 60.0)


@pytest.fixture
async def cluster() -> AsyncIterator[FakeCluster]:
    """Three nodes, four partitions; leaders n1, n2, n3, n1."""
    async with running() as cluster:
        yield cluster


@pytest.fixture
async def kv(cluster: FakeCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(cluster.endpoints, random=Random(1)) as client:
        yield client


@pytest.fixture
def no_late_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Session and stale reads avoid no replica, even if a garbage collection delays one."""
    monkeypatch.setattr(node_health, "LATE_READ_S_MIN", 60.0)


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """No call ever counts as overdue, so operations stay queued behind it on a slow machine too."""
    monkeypatch.setattr(node_health, "OVERDUE_S_MIN", 60.0)
    monkeypatch.setattr(node_health, "OVERDUE_S_MAX", 60.0)
    monkeypatch.setattr(direct, "TIMEOUT_S", 60.0)


@pytest.fixture
def background() -> Iterator[BackgroundCluster]:
    """A fake cluster on an event loop in another thread."""
    with in_background() as background:
        yield background


@pytest.fixture
def scans_by_leaders(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes clients ask each partition's leader, as they do if no node holds all partitions."""
    monkeypatch.setattr("kvstore.client.dispatch.routing.MERGED_PARTITIONS_MAX", 0)
