"""`Batch` calls on a real host: validation, admission control and cleanup after cancellation."""

import asyncio
from typing import cast

import pytest

from kvstore import AsyncClient
from kvstore.cluster.ids import PartitionId
from kvstore.codec.byteslist import encode_list
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.read_level import encode_level_read, split_bound, with_bound
from kvstore.codec.scan import Scan, ViewAction, decode_page, encode_scan
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.server.replica.admission import AdmissionLimits
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.service.kv.batch import BatchReply, response_of, submit_sections
from kvstore.server.service.kv.kv_service import KVService
from kvstore.server.service.rpc.handlers import Context, with_error_status
from tests.replica.world import LONG_TICKS, World
from tests.service.kv.contexts import KEY, ME, Call, context_of


@pytest.fixture
def world() -> World:
    """A single node, which leads all groups."""
    world = World(size=1)
    world.until(world.serves)
    return world


def write_to(partition: PartitionId) -> pb.BatchRequest:
    command = encode_command(bytes((OperationKind.PUT,)), [KEY], [b"value"])
    return pb.BatchRequest(
        partition_ids=[partition], kinds=[pb.SECTION_KIND_WRITE], bodies=[command]
    )


async def test_a_key_is_accepted_only_by_its_own_partition(world: World) -> None:
    this_node = context_of(world)
    for partition in map(PartitionId, range(world.partitions)):
        reply = BatchReply(asyncio.get_running_loop().create_future(), 1)
        submit_sections(this_node, write_to(partition), reply, LONG_TICKS)
        world.run()
        (answer,) = reply.results
        assert answer is not None
        own = partition == world.partition_of(KEY)
        assert answer.status is (SectionStatus.OK if own else SectionStatus.INVALID)


async def submit_section(world: World, partition: int, kind: int, body: bytes) -> pb.BatchResponse:
    """Submits one section and returns the response."""
    request = pb.BatchRequest(partition_ids=[partition], bodies=[body])
    request.kinds.append(kind)  # type: ignore[arg-type]  # its number
    reply = BatchReply(asyncio.get_running_loop().create_future(), 1)
    submit_sections(context_of(world), request, reply, LONG_TICKS)
    world.run()
    return response_of(reply)


async def test_a_result_has_its_index_term_and_revision_and_a_refusal_has_zeros(
    world: World,
) -> None:
    partition = world.partition_of(KEY)
    command = encode_command(bytes((OperationKind.PUT,)), [KEY], [b"value"])
    written = await submit_section(world, partition, pb.SECTION_KIND_WRITE, command)
    (index,) = written.indexes
    assert index > 0
    assert list(written.revisions) == [1]
    for kind, body in (
        (pb.SECTION_KIND_READ, encode_list([KEY])),
        (pb.SECTION_KIND_READ_SESSION, encode_level_read(index, [KEY])),
        (pb.SECTION_KIND_READ_STALE, encode_level_read(0, [KEY])),
    ):
        read = await submit_section(world, partition, kind, body)
        assert list(read.statuses) == [pb.SECTION_STATUS_OK]
        where = (*read.indexes, *read.terms, *read.revisions)
        assert where == (*written.indexes, *written.terms, 1)
    refused = await submit_section(world, partition, pb.SECTION_KIND_READ_SESSION, b"")
    assert list(refused.statuses) == [pb.SECTION_STATUS_INVALID]
    assert (*refused.indexes, *refused.terms, *refused.revisions) == (0, 0, 0)


async def test_session_and_stale_reads_validate_their_keys(world: World) -> None:
    for kind in (pb.SECTION_KIND_READ_SESSION, pb.SECTION_KIND_READ_STALE):
        for body in (encode_level_read(0, [b""]), encode_level_read(0, [])):
            response = await submit_section(world, 0, kind, body)
            assert list(response.statuses) == [pb.SECTION_STATUS_INVALID]


async def test_session_and_stale_scans_are_served_but_cannot_open_a_view(world: World) -> None:
    partition = world.partition_of(KEY)
    command = encode_command(bytes((OperationKind.PUT,)), [KEY], [b"value"])
    (index,) = (await submit_section(world, partition, pb.SECTION_KIND_WRITE, command)).indexes
    plain = encode_scan(Scan(b"", None, 0, 1000))
    viewed = encode_scan(Scan(b"", None, 0, 1000, view_action=ViewAction.OPEN, view=1))
    for kind, bound in ((pb.SECTION_KIND_SCAN_SESSION, index), (pb.SECTION_KIND_SCAN_STALE, 0)):
        served = await submit_section(world, partition, kind, with_bound(bound, plain))
        assert list(served.statuses) == [pb.SECTION_STATUS_OK]
        assert list(served.indexes) == [index]
        (result,) = served.results
        page = split_bound(result)[1] if kind == pb.SECTION_KIND_SCAN_STALE else result
        assert list(decode_page(page).keys) == [KEY]
        for bad in (with_bound(bound, viewed), with_bound(bound, b"scan"), b"short"):
            refused = await submit_section(world, partition, kind, bad)
            assert list(refused.statuses) == [pb.SECTION_STATUS_INVALID]


async def test_a_session_read_that_waits_too_long_gets_status_behind(world: World) -> None:
    service = KVService(context_of(world), AsyncClient, tick_ms=50)
    body = encode_level_read(1000, [KEY])
    kinds = [pb.SECTION_KIND_READ_SESSION]
    request = pb.BatchRequest(partition_ids=[world.partition_of(KEY)], kinds=kinds, bodies=[body])
    call = asyncio.create_task(service.batch(request, cast("Context", Call())))
    await asyncio.sleep(0)
    world.tick(10)
    response = await call
    assert list(response.statuses) == [pb.SECTION_STATUS_BEHIND]
    assert "needs entry 1000" in response.details[0]


async def test_a_cancelled_call_releases_its_admission_slot(world: World) -> None:
    service = KVService(context_of(world), AsyncClient, tick_ms=50)
    request = write_to(world.partition_of(KEY))
    call = asyncio.create_task(service.batch(request, cast("Context", Call())))
    await asyncio.sleep(0)
    admission = world.members[ME].host.admission
    everything = AdmissionLimits().requests_max
    assert admission.admit("other", everything, 0) is not None, "the call is in flight"
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    assert admission.admit("other", everything, 0) is None


async def test_a_small_call_is_served_without_a_task(world: World) -> None:
    service = KVService(context_of(world), AsyncClient, tick_ms=50)
    begins = {path for path, handler in service.handler().items() if handler.begin}
    assert begins == {f"/kvstore.v1.KV/{name}" for name in ("Batch", "Get", "Put")}
    call = service.begin_batch(write_to(world.partition_of(KEY)), Call())
    world.run()
    assert call.future.done()
    assert list(call.response().statuses) == [pb.SECTION_STATUS_OK]
    everything = AdmissionLimits().requests_max
    assert world.members[ME].host.admission.admit("other", everything, 0) is None
    with pytest.raises(CallFailed) as caught:
        service.begin_batch(write_to(world.partition_of(KEY)), Call())
    assert caught.value.code is Code.RESOURCE_EXHAUSTED


async def test_a_connection_that_floods_a_node_does_not_starve_another(world: World) -> None:
    service = KVService(context_of(world), AsyncClient, tick_ms=50)
    world.members[ME].host.admission.limits = AdmissionLimits(requests_max=10)  # type: ignore[misc]
    request = write_to(world.partition_of(KEY))
    flood = [
        asyncio.create_task(with_error_status(service.batch)(request, Call("greedy")))
        for _ in range(100)
    ]
    await asyncio.sleep(0)
    modest = asyncio.create_task(service.batch(request, cast("Context", Call("modest"))))
    await asyncio.sleep(0)
    world.run()
    assert list((await modest).statuses) == [pb.SECTION_STATUS_OK]
    outcomes = await asyncio.gather(*flood, return_exceptions=True)
    assert sum(isinstance(outcome, CallFailed) for outcome in outcomes) == 95


async def test_a_call_rejected_by_admission_control_gets_a_retry_pushback(world: World) -> None:
    service = KVService(context_of(world), AsyncClient, tick_ms=50)
    everything = AdmissionLimits().requests_max
    assert world.members[ME].host.admission.admit("other", everything, 0) is None
    with pytest.raises(CallFailed) as caught:
        await with_error_status(service.batch)(write_to(world.partition_of(KEY)), Call())
    assert caught.value.code is Code.RESOURCE_EXHAUSTED
    assert caught.value.trailers["kvstore-outcome"] == "definite"
    assert caught.value.trailers["grpc-retry-pushback-ms"] == "1000", "no request has completed yet"
