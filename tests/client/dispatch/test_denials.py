"""Each denied caller of a section gets the reason for its own operation."""

import asyncio

from kvstore import AsyncClient
from kvstore.codec.byteslist import encode_positions
from kvstore.errors import PermissionDenied
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client.fake_cluster import FakeCluster


async def test_each_denied_operation_gets_its_line_of_the_details(cluster: FakeCluster) -> None:
    async def deny(*_call: object) -> kv_pb2.BatchResponse:
        return kv_pb2.BatchResponse(
            statuses=[kv_pb2.SECTION_STATUS_DENIED],
            results=[encode_positions([1, 2, 3])],
            details=["not with lock b'a'\nnot with this key"],
        )

    node, keys = cluster.lead_all(1), cluster.keys_of(0, 4)
    async with AsyncClient(node.address) as kv:
        await kv.put(keys[0], "connects")
        node.on_write = deny
        puts = (kv.put(key, "value") for key in keys)
        allowed, *denied = await asyncio.gather(*puts, return_exceptions=True)
    assert allowed == 2
    assert all(isinstance(each, PermissionDenied) for each in denied)
    assert [str(each).partition("partition 0: ")[2] for each in denied] == [
        "not with lock b'a'",
        f"not with this key: {keys[2]!r}",
        f"not with this key: {keys[3]!r}",
    ]
