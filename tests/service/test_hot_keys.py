"""Hot keys are found among very many keys, in bounded memory, by sampling few operations."""

import tracemalloc
from random import Random

import pytest

from kvstore.codec.byteslist import encode_list, encode_optional_list
from kvstore.codec.routing import key_hash
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.proof.bench.generators import Zipfian
from kvstore.server.replica.requests import SectionResult, SectionStatus
from kvstore.server.service.callers import CallerLoad
from kvstore.server.service.hot_keys import TOP_KEYS_MAX, HotKeySketch, counter_indexes
from kvstore.server.service.load import HotBy, LoadTracker

KEYS = 1_000_000
NODES = 3
READS_PER_S = 20_000
PER_CALL = 50
SECONDS = 60


def test_the_ten_hottest_of_a_million_keys_are_found() -> None:
    """Each node sees only its own keys, and samples one operation in 64."""
    draw = Zipfian(KEYS, Random(1))
    loads = [LoadTracker() for _ in range(NODES)]
    asked: list[list[bytes]] = [[] for _ in loads]
    found: list[SectionResult | None] = [
        SectionResult(SectionStatus.OK, encode_optional_list([b"value"] * PER_CALL))
    ]
    now_s = 1000.0
    for _ in range(SECONDS * READS_PER_S):
        now_s += 1 / READS_PER_S
        key = b"key-%07d" % draw()
        node = key_hash(key) % NODES
        asked[node].append(key)
        if len(asked[node]) == PER_CALL:
            request = pb.BatchRequest(
                partition_ids=[0], kinds=[pb.SECTION_KIND_READ], bodies=[encode_list(asked[node])]
            )
            loads[node].record_batch(request, found, now_s, now_s, CallerLoad())
            asked[node].clear()
    hottest = sorted(
        (each for load in loads for each in load.hottest(HotBy.READS, 10, now_s)),
        key=lambda each: -each.per_s,
    )[:10]
    right = {b"key-%07d" % number for number in range(10)}
    assert len(right & {each.key for each in hottest}) >= 9
    assert hottest[0].per_s == pytest.approx(READS_PER_S / draw._zeta, rel=0.2)


def test_memory_is_bounded_however_many_keys_there_are() -> None:
    keys = HotKeySketch()
    tracemalloc.start()
    for number in range(50_000):
        key = b"%d" % number
        keys.add(key, counter_indexes(key), 1)
    size, _peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert size < 64 << 10, "not counting the preallocated counters"


def test_the_sketch_never_underestimates_and_tracks_only_the_heaviest_keys() -> None:
    keys = HotKeySketch()
    true: dict[bytes, int] = {}
    random = Random(1)
    for _ in range(20_000):
        key = b"%d" % int(random.paretovariate(0.5))
        true[key] = true.get(key, 0) + 3
        keys.add(key, counter_indexes(key), 3)
    assert len(true) > 10 * TOP_KEYS_MAX
    assert all(keys.weight(counter_indexes(key)) >= weight for key, weight in true.items())
    assert len(keys.top_keys) == TOP_KEYS_MAX
    hottest = sorted(true, key=true.__getitem__)[-10:]
    assert set(hottest) <= keys.top_keys.keys()
