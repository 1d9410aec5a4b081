"""A `Watch` stream that lacks some partitions ends only if another node may do better."""

from typing import Any
from unittest.mock import AsyncMock

import grpc
import pytest

from kvstore.client.watch.feeds import ClientFeeds
from kvstore.generated.kvstore.v1.admin_pb2 import LinkStatus, ReplicaStatus, StatusResponse
from kvstore.server.service.kv import watch_outages
from tests.service.kv.test_plain_watch import Node, fake, node  # noqa: F401 - fixtures


@pytest.fixture
def lose_a_partition(monkeypatch: pytest.MonkeyPatch) -> Any:
    request = ClientFeeds._request_revision
    monkeypatch.setattr(watch_outages, "CHECK_S", 0.01)

    def hang(feeds: ClientFeeds, partition: int, deadline_s: float) -> Any:
        never = feeds._dispatcher.loop.create_future(), []
        return request(feeds, partition, deadline_s) if partition else never

    def lose(*statuses: StatusResponse) -> None:
        monkeypatch.setattr(ClientFeeds, "_request_revision", hang)
        monkeypatch.setattr(watch_outages.WatchRun, "is_current", False)
        monkeypatch.setattr(watch_outages.WatchOutages, "_unavailable", AsyncMock(return_value=[0]))
        monkeypatch.setattr(watch_outages, "_statuses", AsyncMock(return_value=statuses))

    return lose


async def test_a_stream_goes_on_and_resumes_without_a_partition_that_nobody_reaches(
    node: Node,  # noqa: F811
    lose_a_partition: Any,
) -> None:
    stream = await node.watch()
    lose_a_partition(StatusResponse(node_id="n1"), StatusResponse(node_id="n4"))
    resumed = await node.watch(cursor=stream.cursor)
    await node.kv.put("a", "")
    assert len(await stream.changes(1)) == len(await resumed.changes(1)) == 1
    await node.calls.stop()


@pytest.mark.parametrize(
    "others",
    [
        [],
        [StatusResponse(node_id="n2", replicas=[ReplicaStatus(group_id=1, leader_replica_id=3)])],
        [
            StatusResponse(
                node_id="n4", links=[LinkStatus(sender=n, receiver="n4") for n in ("n2", "n3")]
            )
        ],
    ],
    ids=["in a minority", "a peer knows a leader", "a peer hears the replicas"],
)
async def test_a_node_that_is_partly_cut_off_ends_the_stream(
    node: Node,  # noqa: F811
    lose_a_partition: Any,
    others: list[StatusResponse],
) -> None:
    stream = await node.watch()
    lose_a_partition(StatusResponse(node_id="n1"), *others)
    assert (await stream.end())[0] is grpc.StatusCode.UNAVAILABLE
    await node.calls.stop()
