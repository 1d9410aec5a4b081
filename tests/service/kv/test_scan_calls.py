"""The plain calls `Scan` and `Count`, as clients in other languages make them."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from random import Random
from typing import Any, cast

import grpc
import grpc.aio
import pytest

from kvstore import AsyncClient
from kvstore.codec.tokens import Cursor, encode_cursor
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.service.kv.plain_calls import PlainCalls
from kvstore.server.service.kv.quotas import ResponseQuota
from kvstore.server.service.rpc import handlers
from kvstore.server.service.rpc.handlers import KV, service_methods
from tests.client.fake_cluster import CLUSTER_ID, FakeCluster, running
from tests.net.http2.support import grpcio_handler

INVALID = grpc.StatusCode.INVALID_ARGUMENT
KEYS = [b"key-%02d" % number for number in range(40)]


class PlainClient:
    """Makes plain calls by method name, over a real connection."""

    def __init__(self, channel: grpc.aio.Channel, cluster: FakeCluster, kv: AsyncClient) -> None:
        self._channel = channel
        self.cluster = cluster
        self.kv = kv

    async def scan(self, **fields: Any) -> pb.ScanResponse:
        return cast(
            "pb.ScanResponse", await self("Scan", pb.ScanResponse, pb.ScanRequest(**fields))
        )

    async def count(self, **fields: Any) -> pb.CountResponse:
        request = pb.CountRequest(**fields)
        return cast("pb.CountResponse", await self("Count", pb.CountResponse, request))

    async def __call__(self, name: str, response: Any, request: Any) -> Any:
        call = self._channel.unary_unary(
            f"/kvstore.v1.KV/{name}",
            request_serializer=type(request).SerializeToString,
            response_deserializer=response.FromString,
        )
        return await call(request, timeout=30)

    async def refused(self, **fields: Any) -> tuple[grpc.StatusCode, str, str]:
        """Makes a scan that must fail. Returns its status code, message and outcome."""
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await self.scan(**fields)
        pairs = cast("Iterable[tuple[str, str]]", caught.value.trailing_metadata())
        metadata: dict[str, str] = dict(map(tuple, pairs))  # type: ignore[arg-type]  # pairs
        return caught.value.code(), caught.value.details() or "", metadata["kvstore-outcome"]

    @property
    def views(self) -> int:
        return sum(len(partition.views) for partition in self.cluster.partitions)


@pytest.fixture
async def plain() -> AsyncIterator[PlainClient]:
    async with running() as cluster, AsyncClient(cluster.endpoints, random=Random(1)) as router:
        server = grpc.aio.server(options=[("grpc.so_reuseport", 0)])
        service = PlainCalls(lambda: router, ResponseQuota(32 << 20))
        server.add_generic_rpc_handlers((grpcio_handler(service_methods(KV, service)),))
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        try:
            async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
                yield PlainClient(channel, cluster, router)
        finally:
            await server.stop(None)


@pytest.fixture
async def filled(plain: PlainClient) -> PlainClient:
    await plain.kv.put_many(dict.fromkeys(KEYS, "old"))
    return plain


# --- consistent scans


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("keys_only", [False, True])
async def test_pages_of_a_consistent_scan_show_the_revisions_of_the_first(
    filled: PlainClient, reverse: bool, keys_only: bool
) -> None:
    revisions = {number: each.revision for number, each in enumerate(filled.cluster.partitions)}
    page = await filled.scan(consistent=True, limit=7, reverse=reverse, keys_only=keys_only)
    assert not page.HasField("next_start"), "resuming by key would bypass the view"
    found = list(page.records)
    pages = 1
    while page.HasField("next_cursor"):
        assert filled.views == 4, "one view per partition, however many pages were read"
        await filled.kv.put_many(dict.fromkeys((b"key-%02dx" % pages, *KEYS), "new"))
        await filled.kv.delete(KEYS[-pages])
        page = await filled.scan(cursor=page.next_cursor, limit=7, keys_only=keys_only)
        assert dict(page.revisions) == revisions
        found += page.records
        pages += 1
    assert pages == 6
    assert [record.key for record in found] == sorted(KEYS, reverse=reverse)
    assert {record.value for record in found} == ({b""} if keys_only else {b"old"})
    assert filled.views == 0, "after the last page nothing is kept"


async def test_an_empty_consistent_scan_reports_its_revisions(filled: PlainClient) -> None:
    page = await filled.scan(consistent=True, prefix=b"none")
    assert not page.HasField("next_cursor")
    assert set(page.revisions) == {0, 1, 2, 3}
    assert filled.views == 0


async def test_two_callers_may_fetch_the_same_page(filled: PlainClient) -> None:
    first = await filled.scan(consistent=True, limit=10)
    one, two = await asyncio.gather(
        *(filled.scan(cursor=first.next_cursor, limit=10) for _ in range(2))
    )
    assert list(one.records) == list(two.records)
    assert one.next_cursor == two.next_cursor
    await filled.scan(cursor=two.next_cursor, close=True)


async def test_closing_a_cursor_releases_its_views_and_is_idempotent(filled: PlainClient) -> None:
    page = await filled.scan(consistent=True, limit=7)
    assert filled.views == 4
    for _ in range(2):
        assert await filled.scan(cursor=page.next_cursor, close=True) == pb.ScanResponse()
        assert filled.views == 0


async def test_a_cursor_whose_view_is_gone_or_at_another_revision_is_aborted(
    filled: PlainClient,
) -> None:
    page = await filled.scan(consistent=True, limit=7)
    views = filled.cluster.partitions[2].views
    _, (data, revision) = views.popitem()
    refused = await filled.refused(cursor=page.next_cursor)
    assert refused[0] is grpc.StatusCode.ABORTED
    assert refused[2] == "definite"
    page = await filled.scan(consistent=True, limit=7)
    views[next(iter(views))] = data, revision + 1
    code, words, _ = await filled.refused(cursor=page.next_cursor)
    assert code is grpc.StatusCode.ABORTED
    assert "restart the scan" in words


# --- consistency levels


async def test_a_page_is_read_at_the_requested_consistency_level(filled: PlainClient) -> None:
    seen = {number: each.revision + 1 for number, each in enumerate(filled.cluster.partitions)}
    more: dict[str, Any]
    for level, more in (
        (pb.CONSISTENCY_LINEARIZABLE, {}),
        (pb.CONSISTENCY_SESSION, {"min_indexes": seen}),
        (pb.CONSISTENCY_STALE, {"max_staleness_ms": 5000}),
    ):
        found: list[bytes] = []
        cursor = ""
        while cursor is not None:
            page = await filled.scan(cursor=cursor, limit=15, consistency=level, **more)
            found += [record.key for record in page.records]
            assert {each.consistency for each in page.receipts} == {level}
            assert {each.partition_id for each in page.receipts} == {0, 1, 2, 3}
            assert all(each.index == seen[each.partition_id] for each in page.receipts)
            assert not page.revisions
            if not page.HasField("next_cursor"):
                break
            cursor = page.next_cursor
        assert found == KEYS


async def test_a_session_scan_that_no_replica_can_serve_is_unavailable(
    filled: PlainClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    for node in filled.cluster.nodes.values():
        node.is_behind = True
    assert (await filled.scan(consistency=2, min_indexes={0: 1})).records, "leaders never lag"
    for partition in filled.cluster.partitions:
        partition.leader = 9
    monkeypatch.setattr(handlers, "TIMEOUT_S_MAX", 0.5)  # the caller's deadline is in real time
    request = pb.ScanRequest(consistency=2, min_indexes={0: 1000})  # type: ignore[arg-type]  # its number
    call = filled._channel.unary_unary(
        "/kvstore.v1.KV/Scan",
        request_serializer=pb.ScanRequest.SerializeToString,
        response_deserializer=pb.ScanResponse.FromString,
    )
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call(request, timeout=60)
    assert caught.value.code() is grpc.StatusCode.UNAVAILABLE


async def test_a_count_has_receipts(filled: PlainClient) -> None:
    answer = await filled.count(prefix=b"key-")
    assert answer.count == 40
    assert sorted(each.partition_id for each in answer.receipts) == [0, 1, 2, 3]


# --- invalid requests

ELSEWHERE = Cursor("elsewhere", b"", None, False, b"k", 5, {0: 1, 1: 1, 2: 1, 3: 1})
TOO_FEW = Cursor(CLUSTER_ID, b"", None, False, b"k", 5, {0: 1})


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"cursor": "nonsense"}, "the cursor cannot be used"),
        ({"cursor": encode_cursor(ELSEWHERE)[:-1]}, "the cursor cannot be used"),
        ({"cursor": encode_cursor(ELSEWHERE)}, "the cursor is for cluster elsewhere"),
        ({"cursor": encode_cursor(TOO_FEW)}, "the cursor pins 1 partitions; there are 4"),
        ({"cursor": encode_cursor(ELSEWHERE), "prefix": b"k"}, "another range or direction"),
        ({"cursor": encode_cursor(ELSEWHERE), "reverse": True}, "another range or direction"),
        ({"cursor": encode_cursor(ELSEWHERE), "consistency": 2}, "consistent is given together"),
        ({"cursor": encode_cursor(ELSEWHERE), "close": True}, "for cluster elsewhere"),
        (
            {"cursor": encode_cursor(Cursor(CLUSTER_ID, b"", None, False, b"k")), "close": True},
            "does not belong to a pinned consistent scan",
        ),
        ({"close": True}, "the cursor cannot be used"),
        ({"consistent": True, "consistency": 2}, "consistent is given together with consistency="),
        ({"consistent": True, "consistency": 3}, "consistent is given together with consistency="),
        ({"consistency": 9}, "consistency 9 is not known here"),
        ({"consistency": 3, "max_staleness_ms": 86_400_001}, "max_staleness_ms is 86400001"),
    ],
)
async def test_an_invalid_scan_request_is_refused(
    plain: PlainClient, fields: dict[str, Any], words: str
) -> None:
    code, details, outcome = await plain.refused(**fields)
    assert words in details
    assert (code, outcome) == (INVALID, "definite")
    assert plain.cluster.calls == 0
