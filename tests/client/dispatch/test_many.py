"""Many keys in one call."""

import asyncio
import gc
import pickle
from unittest import mock

import grpc
import pytest

from kvstore import AsyncClient
from kvstore.client.dispatch import many, outbox
from kvstore.errors import (
    BatchFailed,
    InvalidArgument,
    Outcome,
    OutcomeUnknown,
    ResourceExhausted,
    Unavailable,
)
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client import fake_cluster as fake
from tests.client.fake_cluster import FakeCluster
from tests.support.waiting import until

KEYS = [b"key-%03d" % number for number in range(400)]


async def test_multi_key_results_can_be_looked_up_by_str_or_bytes(kv: AsyncClient) -> None:
    revisions = await kv.put_many({"é": "1", "b": "2"})
    found = await kv.get_many(["é", "b", "c"])
    assert found["é"] == found["é".encode()] == found.get("é") == b"1"
    assert revisions["b"] == (await kv.get_many_records(["b"]))["b"].mod_revision
    assert ("b" in found, "c" in found, found.get("c"), found.get(b"c", 5)) == (
        True,
        False,
        None,
        5,
    )
    with pytest.raises(KeyError, match="'c'"):
        found["c"]


async def test_put_many_and_get_many_return_keys_in_request_order(kv: AsyncClient) -> None:
    revisions = await kv.put_many({key: key for key in KEYS})
    assert list(revisions) == KEYS
    assert all(revisions.values())
    wanted = [*reversed(KEYS), b"absent", KEYS[7]]
    assert list((await kv.get_many(wanted)).items()) == [(key, key) for key in reversed(KEYS)]


@pytest.mark.usefixtures("patient")
async def test_put_many_and_get_many_need_few_calls(kv: AsyncClient, cluster: FakeCluster) -> None:
    await kv.put("connected", "")
    before = cluster.calls
    await kv.put_many(dict.fromkeys(KEYS, "value"))
    await kv.get_many(KEYS)
    assert cluster.calls - before <= 4 * len(cluster.nodes)


async def test_an_empty_batch_sends_nothing(kv: AsyncClient, cluster: FakeCluster) -> None:
    assert await kv.put_many({}) == {}
    assert await kv.get_many([]) == {}
    assert cluster.calls == 0


async def test_put_many_accepts_a_ttl(kv: AsyncClient, cluster: FakeCluster) -> None:
    revisions = await kv.put_many({"a": "1", "b": "2"}, ttl=5)
    record = await kv.get_record("a")
    assert record is not None
    assert (record.mod_revision, record.expiry_ms) == (revisions[b"a"], 1_005_000)


async def test_a_batch_larger_than_the_outbox_is_sent_in_parts(
    kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(many, "QUEUED_BYTES_MAX", 2000)
    monkeypatch.setattr("kvstore.client.dispatch.dispatcher.OUTBOX_BYTES_MAX", 8000)
    assert len(await kv.put_many({key: bytes(100) for key in KEYS})) == len(KEYS)
    assert len(await kv.get_many(KEYS)) == len(KEYS)


async def test_put_many_writes_the_other_partitions_if_one_fails(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.get("connected")
    failing = cluster.nodes[2]
    failing.always = fake.every_section(kv_pb2.SECTION_STATUS_UNAVAILABLE, "no majority")
    with pytest.raises(BatchFailed, match="no majority") as caught:
        await kv.put_many(dict.fromkeys(KEYS, "value"), timeout_s=0.5)
    failed = {key for key in KEYS if cluster.leader_of(key) is failing}
    assert set(caught.value.failed) == failed
    assert set(caught.value.done) == set(KEYS) - failed
    assert set(cluster.data) == set(KEYS) - failed
    assert all(type(each) is Unavailable for each in caught.value.failed.values())
    assert caught.value.outcome is Outcome.DEFINITE


async def test_a_key_that_may_have_been_written_makes_the_outcome_unknown(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("connected", "")
    cluster.leader_of(b"a").always = fake.abort(grpc.StatusCode.DEADLINE_EXCEEDED)
    with pytest.raises(BatchFailed, match=r"0 were not and 1 may have been") as caught:
        await kv.put_many({"a": "1"}, timeout_s=0.5)
    assert type(caught.value.failed[b"a"]) is OutcomeUnknown
    assert caught.value.outcome is Outcome.UNKNOWN


async def test_get_many_raises_the_error_of_a_failed_partition(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put_many(dict.fromkeys(KEYS, "value"))
    cluster.nodes[2].always = fake.every_section(kv_pb2.SECTION_STATUS_UNAVAILABLE, "no majority")
    with pytest.raises(Unavailable, match="no majority"):
        await kv.get_many(KEYS, timeout_s=0.5)


@pytest.mark.usefixtures("patient")
async def test_put_many_reports_the_keys_that_a_full_outbox_rejected(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await kv.put("connected", "")
    monkeypatch.setattr("kvstore.client.dispatch.dispatcher.OUTBOX_BYTES_MAX", 2000)
    monkeypatch.setattr(outbox, "OUTBOX_BYTES_MAX", 2000)
    with pytest.raises(BatchFailed) as caught:
        await kv.put_many(dict.fromkeys(KEYS, "value"))
    assert caught.value.done
    assert {*caught.value.done, *caught.value.failed} == set(KEYS)
    assert {type(each) for each in caught.value.failed.values()} == {ResourceExhausted}
    assert set(cluster.data) == {b"connected", *caught.value.done}


async def test_a_cancelled_put_many_abandons_its_in_flight_sections(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("connected", "")
    for node in cluster.nodes.values():
        node.always = fake.hang
    call = asyncio.ensure_future(kv.put_many(dict.fromkeys(KEYS, "value")))
    await until(lambda: any(node.sections() > 1 for node in cluster.nodes.values()))
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    in_flight = [section for lane in kv._core.dispatcher.lanes for _, section in lane.in_flight]
    assert in_flight
    assert all(section.is_abandoned for section in in_flight)


async def test_a_cancelled_call_logs_nothing_about_keys_that_had_failed(
    kv: AsyncClient, cluster: FakeCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await kv.put("connected", "")
    slow = cluster.leader_of(KEYS[0])
    refused = next(key for key in KEYS if cluster.leader_of(key) is not slow)
    slow.always = fake.hang
    cluster.leader_of(refused).always = fake.every_section(kv_pb2.SECTION_STATUS_INVALID, "no")
    call = asyncio.ensure_future(kv.put_many({KEYS[0]: "1", refused: "2"}))
    with pytest.raises(InvalidArgument):
        await asyncio.ensure_future(kv.put(refused, "in the same section"))
    call.cancel()
    await asyncio.wait([call])
    del call
    gc.collect()
    assert "never retrieved" not in caplog.text


@pytest.mark.usefixtures("patient")
async def test_multi_key_operations_schedule_no_callback_per_key(kv: AsyncClient) -> None:
    items = dict.fromkeys(KEYS, "value")
    await kv.put_many(items)
    loop = asyncio.get_running_loop()
    with mock.patch.object(loop, "call_soon", wraps=loop.call_soon) as call_soon:
        await kv.put_many(items)
        await kv.get_many(items)
    assert 0 < call_soon.call_count < len(items)


@pytest.mark.parametrize(
    ("items", "words"),
    [
        ([("a", "1")], "items must be a mapping, not list"),
        ({"a": "1", b"a": "2"}, "twice"),
        ({"a": "1", "": "2"}, "key has 0 bytes"),
        ({"a": "1", "b": bytes((1 << 20) + 1)}, "value has 1048577 bytes"),
        ({"a": "1", "b": None}, "value must be bytes or str, not NoneType"),
        ({"a": "1", 5: "2"}, "key must be bytes or str, not int"),
    ],
)
async def test_put_many_sends_nothing_if_one_key_or_value_is_invalid(
    kv: AsyncClient, cluster: FakeCluster, items: dict[str, str], words: str
) -> None:
    with pytest.raises(InvalidArgument, match=words):
        await kv.put_many(items)
    assert cluster.calls == 0


@pytest.mark.parametrize("keys", ["key", b"key", None, 5])
async def test_get_many_rejects_a_single_key_or_a_non_iterable(
    kv: AsyncClient, cluster: FakeCluster, keys: list[str]
) -> None:
    with pytest.raises(InvalidArgument, match="keys must be a list"):
        await kv.get_many(keys)
    assert cluster.calls == 0


def test_batch_failed_keeps_its_fields_when_pickled() -> None:
    problem = BatchFailed("some", {b"a": 1}, {b"b": OutcomeUnknown("sent")})
    copy = pickle.loads(pickle.dumps(problem))
    assert (copy.done, list(copy.failed)) == ({b"a": 1}, [b"b"])
    assert copy.outcome is Outcome.UNKNOWN
