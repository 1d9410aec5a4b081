"""A node records the load of the calls that it serves."""

from collections.abc import Sequence

import pytest

from kvstore.cluster.ids import PartitionId
from kvstore.codec.byteslist import encode_list, encode_optional_list
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.read_level import encode_level_read, with_bound
from kvstore.codec.results import CommandOutcome, encode_refusal, encode_results
from kvstore.codec.routing import PROBE_SUFFIX
from kvstore.gateways.redis.core.layout import DATABASES, KeyLayout
from kvstore.gateways.redis.notifications.channels import SETTING
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.replica.requests import SectionResult, SectionStatus
from kvstore.server.service.callers import CallerLoad
from kvstore.server.service.load import WINDOW_S, HotBy, LoadTracker

NOW_S = 1000.0
KEYS = [b"a", b"bb", b"ccc"]
RECORDS = [b"1234", None, b""]


def call(kind: int, body: bytes, partition: int = 3) -> pb.BatchRequest:
    return pb.BatchRequest(partition_ids=[partition], kinds=[kind], bodies=[body])  # type: ignore[list-item]


def puts(keys: Sequence[bytes], value: bytes = b"value") -> bytes:
    count = len(keys)
    return encode_command(bytes([OperationKind.PUT]) * count, keys, [value] * count)


def done(result: bytes) -> list[SectionResult | None]:
    return [SectionResult(SectionStatus.OK, result)]


def test_each_write_counts_for_its_partition_its_key_and_the_latencies() -> None:
    load = LoadTracker()
    load.record_batch(
        call(pb.SECTION_KIND_WRITE, puts(KEYS)),
        done(encode_results([1, 2, 3])),
        999.0,
        NOW_S,
        CallerLoad(),
    )
    assert load.writes[3] == 3
    assert load.bytes[3] == len(b"".join(KEYS)) + 3 * len(b"value")
    latencies = load.latencies[pb.SECTION_KIND_WRITE]
    assert (sum(latencies.counts), latencies.sum_s) == (3, 3.0)
    hottest = load.hottest(HotBy.WRITES, 9, NOW_S + 1)
    assert {each.key: each.per_s for each in hottest} == dict.fromkeys(KEYS, 1.0)
    assert not load.hottest(HotBy.READS, 9, NOW_S + 1)


def test_the_result_of_an_earlier_command_with_the_same_id_is_harmless() -> None:
    load = LoadTracker()
    request = call(pb.SECTION_KIND_WRITE, puts(KEYS[:1]))
    load.record_batch(request, done(encode_results([1, 2, 3])), NOW_S, NOW_S, CallerLoad())
    assert [each.key for each in load.hottest(HotBy.WRITES, 9, NOW_S + 1)] == KEYS[:1]


@pytest.mark.parametrize(
    ("kind", "body", "result"),
    [
        (pb.SECTION_KIND_READ, encode_list(KEYS), encode_optional_list(RECORDS)),
        (pb.SECTION_KIND_READ_SESSION, encode_level_read(7, KEYS), encode_optional_list(RECORDS)),
        (
            pb.SECTION_KIND_READ_STALE,
            encode_level_read(7, KEYS),
            with_bound(5, encode_optional_list(RECORDS)),
        ),
    ],
)
def test_reads_of_all_consistency_levels_count_with_their_result_sizes(
    kind: int, body: bytes, result: bytes
) -> None:
    load = LoadTracker()
    load.record_batch(call(kind, body), done(result), NOW_S, NOW_S, CallerLoad())
    assert load.reads[3] == sum(load.latencies[kind].counts) == 3
    sizes = {each.key: each.per_s for each in load.hottest(HotBy.BYTES, 9, NOW_S + 1)}
    assert sizes == {b"a": 5.0, b"bb": 2.0, b"ccc": 3.0}


def test_a_refused_request_counts_only_as_a_refusal() -> None:
    load = LoadTracker()
    request = call(pb.SECTION_KIND_WRITE, puts(KEYS))
    load.record_batch(
        request, [SectionResult(SectionStatus.OVERLOADED)], NOW_S, NOW_S, CallerLoad()
    )
    load.record_batch(
        request,
        done(encode_refusal(CommandOutcome.SESSION_UNKNOWN, 1 << 20)),
        NOW_S,
        NOW_S,
        CallerLoad(),
    )
    assert load.refused[SectionStatus.OVERLOADED] == 1
    assert not any(load.writes)


def test_rates_and_hot_keys_cover_only_the_recent_window() -> None:
    load = LoadTracker()
    request, answers = call(pb.SECTION_KIND_WRITE, puts([b"old"])), done(encode_results([1]))
    load.record_batch(request, answers, NOW_S, NOW_S, CallerLoad())
    assert load.rates(PartitionId(3), NOW_S + 2).writes == 0.5
    assert load.hottest(HotBy.WRITES, 1, NOW_S + WINDOW_S)
    later_s = NOW_S + 3 * WINDOW_S
    assert load.rates(PartitionId(3), later_s).writes == 0
    assert not load.hottest(HotBy.WRITES, 1, later_s)


def test_the_polls_of_gateways_hide_no_key_that_was_read_once() -> None:
    load, layout = LoadTracker(), KeyLayout(b"any prefix/")
    polled = [layout.private_channel(each, SETTING) for each in range(DATABASES)]
    polled += [b"%c%b" % (byte, PROBE_SUFFIX) for byte in range(16)]
    read = [b"key/%d" % each for each in range(10)]
    for second, key in enumerate(read):
        for keys in ([layout.channel(SETTING), *polled], [key]):
            request = call(pb.SECTION_KIND_READ, encode_list(keys))
            absent = done(encode_optional_list([None] * len(keys)))
            load.record_batch(request, absent, NOW_S + second, NOW_S + second, CallerLoad())
    for by in (HotBy.READS, HotBy.BYTES):
        assert [each.key for each in load.hottest(by, 64, NOW_S + 10)] == read
