"""Large results: a response never exceeds the message size limit, and no result is lost."""

import asyncio
from random import Random
from types import SimpleNamespace

import pytest

from kvstore.cluster.ids import PartitionId
from kvstore.codec.byteslist import decode_optional_list, encode_list
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, RequestId, encode_command
from kvstore.codec.limits import KEYS_PER_READ_MAX, MESSAGE_BYTES_MAX
from kvstore.codec.read_level import encode_level_read
from kvstore.codec.record import Record, decode_record
from kvstore.codec.results import Results, decode_results
from kvstore.codec.scan import Scan, decode_page, encode_scan
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.replica.reads.read_server import RESPONSE_BYTES_MAX
from kvstore.server.service.kv.batch import BatchReply, response_of, submit_sections
from kvstore.server.service.kv.kv_service import KVService
from tests.replica.world import LONG_TICKS, TICK_MS, World
from tests.service.kv.contexts import context_of
from tests.service.kv.test_quotas import Call

LARGE = bytes(16 << 20)
OK, NO_ROOM = pb.SECTION_STATUS_OK, pb.SECTION_STATUS_NO_ROOM
SectionOf = tuple[int, int, bytes]
"""Partition, kind, body."""


@pytest.fixture
def world() -> World:
    """A single node, which leads all groups."""
    world = World(size=1)
    world.until(world.serves)
    return world


def keys_of(world: World, partition: int, count: int) -> list[bytes]:
    found = [b"key-%d" % number for number in range(4000)]
    return [key for key in found if world.partition_of(key) == partition][:count]


def put(world: World, key: bytes, value: bytes = LARGE) -> None:
    world.put(key, value)
    world.run()


async def submit(world: World, *sections: SectionOf) -> pb.BatchResponse:
    """Submits the sections as one call and returns the response."""
    request = pb.BatchRequest()
    for partition, kind, body in sections:
        request.partition_ids.append(partition)
        request.kinds.append(kind)  # type: ignore[arg-type]  # its number
        request.bodies.append(body)
    reply = BatchReply(asyncio.get_running_loop().create_future(), len(sections))
    submit_sections(context_of(world), request, reply, LONG_TICKS)
    world.run()
    response = response_of(reply)
    assert len(response.SerializeToString()) < MESSAGE_BYTES_MAX
    return response


def records_in(result: bytes) -> list[bytes | None]:
    return decode_optional_list(result)[0]


@pytest.mark.parametrize("kind", [pb.SECTION_KIND_READ, pb.SECTION_KIND_READ_SESSION])
async def test_a_read_returns_as_many_records_as_fit(world: World, kind: int) -> None:
    keys = keys_of(world, 0, 6)
    for key in keys:
        put(world, key, bytes(RESPONSE_BYTES_MAX // 4))
    body = encode_list(keys) if kind == pb.SECTION_KIND_READ else encode_level_read(0, keys)
    response = await submit(world, (0, kind, body))
    assert list(response.statuses) == [OK]
    assert len(records_in(response.results[0])) == 3, "with its header, a fourth is too much"


async def test_a_read_returns_at_least_one_record(world: World) -> None:
    keys = keys_of(world, 0, 2)
    put(world, keys[0])
    response = await submit(world, (0, pb.SECTION_KIND_READ, encode_list(keys)))
    (record,) = records_in(response.results[0])
    assert record is not None
    assert len(record) > len(LARGE)


@pytest.mark.parametrize("size", [10, RESPONSE_BYTES_MAX // 80])
async def test_many_keys_are_read_part_by_part(world: World, size: int) -> None:
    keys = keys_of(world, 0, 3 * KEYS_PER_READ_MAX + 1)
    put(world, keys[0], bytes(size))
    put(world, keys[-1], b"last")
    for key in keys[1:-1]:
        world.put(key, bytes(size))
    world.run()
    response = await submit(world, (0, pb.SECTION_KIND_READ, encode_list(keys)))
    found = records_in(response.results[0])
    assert len(found) == len(keys) if size == 10 else 70 < len(found) < 81
    assert None not in found


async def test_sections_that_do_not_fit_in_the_response_succeed_on_retry(world: World) -> None:
    sections: list[SectionOf] = []
    for partition in range(world.partitions):
        (key,) = keys_of(world, partition, 1)
        put(world, key)
        sections += [
            (partition, pb.SECTION_KIND_READ, encode_list([key])),
            (partition, pb.SECTION_KIND_SCAN, encode_scan(Scan(b"", None, 0, 1))),
        ]
    asked = answered = 0
    left = sections
    while left:
        response = await submit(world, *left)
        assert set(response.statuses) <= {OK, NO_ROOM}
        fitted = [each == OK for each in response.statuses]
        assert any(fitted), "each call makes progress"
        answered += sum(fitted)
        asked += 1
        for section, result, fits in zip(left, response.results, fitted, strict=True):
            if fits and section[1] == pb.SECTION_KIND_SCAN:
                assert len(decode_page(result).records[0]) > len(LARGE)
        left = [section for section, fits in zip(left, fitted, strict=True) if not fits]
    assert answered == len(sections)
    assert asked == -(-len(sections) // 3), "three of them fit in a message"


async def test_a_write_whose_result_does_not_fit_is_applied_once_and_its_retry_gets_it(
    world: World,
) -> None:
    sections: list[SectionOf] = []
    random = Random(1)
    change = encode_change(Mutation(Action.PUT, b"new", returns_previous=True))
    for partition in map(PartitionId, range(world.partitions)):
        keys = keys_of(world, partition, 2)
        for key in keys:
            put(world, key, LARGE[: (16 << 20) - 100])
        command = encode_command(
            bytes((OperationKind.CHANGE,)) * 2,
            keys,
            [change] * 2,
            RequestId(random.randbytes(16), 1, 1, 0),
        )
        sections.append((partition, pb.SECTION_KIND_WRITE, command))
    before = await submit(world, *sections)
    assert list(before.statuses).count(OK) == 1, "two previous values each"
    assert list(before.statuses).count(NO_ROOM) == len(sections) - 1
    for section in sections:
        again = await submit(world, section)
        assert list(again.statuses) == [OK]
        results = decode_results(again.results[0])
        assert isinstance(results, Results)
        assert results.extras is not None
        assert all(len(extra or b"") > (16 << 20) - 100 for extra in results.extras)
        assert again.revisions == [4], "two earlier puts, and each change once"


async def test_a_ttl_read_returns_remaining_ttls_without_values(world: World) -> None:
    mortal, lasting, absent = keys_of(world, 0, 3)
    put(world, lasting)
    change = encode_change(Mutation(Action.PUT, b"value", ttl_ms=60_000))
    command = encode_command(bytes((OperationKind.CHANGE,)), [mortal], [change], timed=True)
    await submit(world, (0, pb.SECTION_KIND_WRITE, command))
    world.tick(100)
    question = (0, pb.SECTION_KIND_LIFETIMES, encode_list([mortal, lasting, absent]))
    found = records_in((await submit(world, question)).results[0])
    records = [None if each is None else decode_record(each) for each in found]
    assert records[0] is not None
    assert records[0].value == b""
    assert records[0].expiry_ms == 60_000 - 100 * TICK_MS
    assert records[1] is not None
    assert (records[1].value, records[1].expiry_ms) == (b"", 0)
    assert records[2] is None


async def test_unread_plain_responses_do_not_block_the_batches_that_forward_gets(world):
    async def get_many_records(keys, **_options):
        return dict.fromkeys(keys, Record(LARGE, 1, 1, 1))

    client = SimpleNamespace(get_many_records=get_many_records)
    service = KVService(context_of(world), lambda: client, TICK_MS, responses_bytes=len(LARGE))
    get_many = service.handler()["/kvstore.v1.KV/GetMany"].serve
    await get_many(pb.GetManyRequest(keys=[b"large"]), Call("stalled"))  # the call never ends
    (key,) = keys_of(world, 0, 1)
    put(world, key, bytes(1 << 20))
    request = pb.BatchRequest(
        partition_ids=[0], kinds=[pb.SECTION_KIND_READ], bodies=[encode_list([key])]
    )
    call = service.begin_batch(request, Call("forwarding node"))
    world.run()
    assert list(call.response().statuses) == [OK]
