"""A client that is closed leaves no large results, and so no deleted values, in its sessions."""

import pytest

from kvstore import AsyncClient, Client
from kvstore.client.dispatch import write_queue
from kvstore.client.sync.blocking_calls import WARM_UP_CALLS
from kvstore.codec.results import LARGE_BYTES
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import FakeCluster, hang

LARGE = b"v" * LARGE_BYTES


def keeps_value(cluster: FakeCluster) -> bool:
    return any(
        LARGE in result
        for partition in cluster.partitions
        for session in partition.sessions.by_client.values()
        for result in session.results.values()
    )


async def test_closing_releases_the_result_and_changes_no_key(
    cluster: FakeCluster, kv: AsyncClient
) -> None:
    await kv.put("job", LARGE)
    await kv.put("job", "next", return_previous=True)
    assert keeps_value(cluster)
    await kv.aclose()
    assert not keeps_value(cluster)
    assert cluster.data == {b"job": b"next"}


@pytest.mark.parametrize("calls_before", [0, 2 * WARM_UP_CALLS], ids=["event loop", "own socket"])
def test_closing_the_sync_client_releases_the_result_too(
    background: BackgroundCluster, calls_before: int
) -> None:
    with Client(background.cluster.endpoints) as kv:
        for _ in range(calls_before + 1):
            kv.put("job", LARGE)
        kv.delete("job", return_previous=True)
        assert keeps_value(background.cluster)
    assert not keeps_value(background.cluster)


async def test_closing_sends_nothing_if_a_later_write_has_released_it(
    cluster: FakeCluster, kv: AsyncClient
) -> None:
    await kv.put("job", LARGE)
    await kv.delete("job", return_previous=True)
    await kv.put("job", "next")
    calls = cluster.calls
    await kv.aclose()
    assert cluster.calls == calls


async def test_closing_completes_although_the_leader_does_not_respond(
    cluster: FakeCluster, kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(write_queue, "RELEASE_TIMEOUT_S", 0.05)
    await kv.put("job", LARGE)
    await kv.delete("job", return_previous=True)
    cluster.leader_of(b"job").always = hang
    await kv.aclose()
    assert keeps_value(cluster)
