"""Results that do not fit in a response: the rest is requested again, and writes apply once."""

import asyncio

import pytest

from kvstore import AsyncClient, Receipt, Stale, Touch
from kvstore.codec.byteslist import decode_optional_list, encode_optional_list
from kvstore.codec.limits import Limits
from kvstore.codec.read_level import split_bound, with_bound
from kvstore.errors import OutcomeUnknown, RequestTooLarge, ResourceExhausted
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client import fake_cluster as fake
from tests.client.fake_cluster import FakeCluster, FakeNode

NO_ROOM = kv_pb2.SECTION_STATUS_NO_ROOM
KEYS = [f"key-{number:02}" for number in range(40)]


async def first_two_records(
    node: FakeNode, request: kv_pb2.BatchRequest, context: fake.Context
) -> kv_pb2.BatchResponse:
    """A fault that truncates the result of each read to two records."""
    response = node.honest(request)
    for number, kind in enumerate(request.kinds):
        result = response.results[number]
        if kind == kv_pb2.SECTION_KIND_READ_STALE:
            age_ms, records = split_bound(result)
            response.results[number] = with_bound(age_ms, cut(records))
        elif kind in (kv_pb2.SECTION_KIND_READ, kv_pb2.SECTION_KIND_READ_SESSION):
            response.results[number] = cut(result)
    return response


def cut(result: bytes) -> bytes:
    return encode_optional_list(decode_optional_list(result)[0][:2]) if result else result


async def one_section(
    node: FakeNode, request: kv_pb2.BatchRequest, context: fake.Context
) -> kv_pb2.BatchResponse:
    """A fault that applies all sections, but returns NO_ROOM for all except the last."""
    response = node.honest(request)
    for number in range(len(response.statuses) - 1):
        if response.statuses[number] == kv_pb2.SECTION_STATUS_OK:
            response.statuses[number] = NO_ROOM
            response.results[number] = b""
    return response


@pytest.mark.parametrize("level", ["linearizable", "session", Stale(5.0)])
async def test_keys_missing_from_a_truncated_response_are_requested_again(
    kv: AsyncClient, cluster: FakeCluster, level: str | Stale
) -> None:
    await kv.put_many({key: key for key in KEYS})
    for node in cluster.nodes.values():
        node.always = first_two_records
    found = await kv.get_many(KEYS, consistency=level)
    assert found == {key.encode(): key.encode() for key in KEYS}


async def test_batched_single_key_reads_all_complete_despite_truncated_responses(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put_many({key: key for key in KEYS})
    for node in cluster.nodes.values():
        node.always = first_two_records
    plain = asyncio.gather(*(kv.get(key) for key in KEYS))
    named = asyncio.gather(*(kv.read(key) for key in KEYS))
    assert await plain == [key.encode() for key in KEYS]
    assert [answer.value for answer in await named] == [key.encode() for key in KEYS]


async def test_sections_that_do_not_fit_in_the_response_are_retried_until_all_complete(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put_many({key: key for key in KEYS})
    cluster.lead_all(1)
    cluster.nodes[1].always = one_section
    assert len(await kv.get_many(KEYS)) == 40
    assert len([key async for key in kv.scan_keys()]) == 40


async def test_writes_whose_results_do_not_fit_in_the_response_are_applied_once(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    cluster.lead_all(1)
    await kv.put_many(dict.fromkeys(KEYS, "0"))
    cluster.nodes[1].always = one_section
    results = await asyncio.gather(*(kv.put(key, "1", return_previous=True) for key in KEYS))
    assert [each.previous.value for each in results if each.previous] == [b"0"] * 40
    sums = await asyncio.gather(*(kv.increment(key) for key in KEYS))
    assert sums == [2] * 40
    assert set(cluster.data.values()) == {b"2"}


async def test_a_result_that_never_fits_fails_a_read_and_leaves_a_write_unknown(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    for node in cluster.nodes.values():
        node.always = fake.every_section(NO_ROOM, "its answer does not fit")
    with pytest.raises(ResourceExhausted, match="does not fit"):
        await kv.get("key", timeout_s=0.3)
    with pytest.raises(OutcomeUnknown, match="does not fit"):
        await kv.put("key", "1", timeout_s=0.3)
    assert cluster.calls < 60, "retries back off"


# --- the byte budget of a command, for values that it returns or rewrites


async def test_writes_beyond_the_byte_budget_of_a_command_are_retried_in_new_commands(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    """A command may return 8 MiB here: two of the seven values that are replaced at once."""
    cluster.limits = Limits(value_bytes_max=4 << 20)
    keys = cluster.keys_of(0, 7)
    for key in keys:
        await kv.put(key, bytes((4 << 20) - 100))
    receipts: list[Receipt] = []
    more = [kv.put(b"{%b}" % keys[0], "plain"), kv.get("other")]
    replaced, *_ = await asyncio.gather(
        asyncio.gather(
            *(kv.put(key, "1", return_previous=True, receipts=receipts) for key in keys)
        ),
        *more,
    )
    assert [len(each.previous.value) for each in replaced if each.previous] == [(4 << 20) - 100] * 7
    records = await kv.get_many_records(keys)
    assert {record.version for record in records.values()} == {2}, "each was put once more"
    assert [each.revision for each in receipts] == sorted({each.revision for each in receipts})
    assert len(receipts) == 4, "one for each command that applied some of the writes"


async def test_transactions_beyond_the_byte_budget_of_a_command_are_retried_too(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    cluster.limits = Limits(value_bytes_max=4 << 20)
    keys = cluster.keys_of(0, 4)
    for key in keys:
        await kv.put(key, bytes(4 << 20))
    touched = await asyncio.gather(*(kv.transaction([], [Touch(key, None)]) for key in keys))
    assert [each.results for each in touched] == [[True]] * 4


async def test_a_write_that_alone_exceeds_the_byte_budget_fails_without_its_neighbors(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    cluster.limits = Limits(value_bytes_max=16 << 20)
    small, large = cluster.keys_of(0, 2)
    await kv.put(large, bytes(9 << 20))
    outcomes = await asyncio.gather(
        *(kv.append(small, "s") for _ in range(3)),
        kv.append(large, "l"),
        kv.append(large, "l"),
        *(kv.append(small, "s") for _ in range(3)),
        return_exceptions=True,
    )
    assert [type(each) for each in outcomes[3:5]] == [RequestTooLarge] * 2
    assert await kv.get(small) == b"ssssss"


async def test_an_over_budget_command_whose_response_is_lost_applies_each_write_once(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    cluster.limits = Limits(value_bytes_max=4 << 20)
    keys = cluster.keys_of(0, 3)
    for key in keys:
        await kv.put(key, bytes(4 << 20))
    leader = cluster.nodes[cluster.partitions[0].leader]
    leader.faults.append(fake.apply_then_abort)
    sums = await asyncio.gather(*(kv.append(key, "", receipts=[]) for key in keys))
    assert sums == [4 << 20] * 3
    records = await kv.get_many_records(keys)
    assert {record.version for record in records.values()} == {2}
