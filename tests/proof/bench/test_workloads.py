"""Benchmark workloads have the published mixes, and issue the matching calls."""

from collections import Counter
from collections.abc import Mapping
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvstore.errors import InvalidArgument, Unavailable
from kvstore.proof.bench.generators import KeyCounter
from kvstore.proof.bench.workloads import (
    GET,
    PUT,
    SCAN_ENTRIES_MAX,
    YCSB,
    BenchOperation,
    BenchWorkload,
    KeyDistribution,
    OperationSource,
    batch_workload,
    key_of,
    mixed_workload,
)


class CallRecordingClient:
    """A fake client that records its calls."""

    def __init__(self) -> None:
        self.calls: list[tuple[Any, ...]] = []
        self.refuses = False

    async def get(self, key: bytes) -> bytes:
        self.calls.append(("get", key))
        return b""

    async def put(self, key: bytes, value: bytes) -> None:
        self.calls.append(("put", key, value))
        if self.refuses:
            raise Unavailable("as told")

    async def put_many(self, items: Mapping[bytes, bytes]) -> None:
        self.calls.append(("put_many", dict(items)))

    def scan(self, **options: Any) -> Any:
        self.calls.append(("scan", SimpleNamespace(**options)))
        return self._noop()

    async def _noop(self) -> Any:
        if self.refuses:
            yield b"", b""


def operations(
    store: CallRecordingClient, workload: BenchWorkload, keys: KeyCounter | None = None
) -> OperationSource:
    return OperationSource(
        cast("Any", store), workload, keys or KeyCounter(100), b"value", Random(1)
    )


@pytest.mark.parametrize(
    ("name", "mix", "choice"),
    [
        ("ycsb-a", {"read": 0.5, "update": 0.5}, "zipfian"),
        ("ycsb-b", {"read": 0.95, "update": 0.05}, "zipfian"),
        ("ycsb-c", {"read": 1.0}, "zipfian"),
        ("ycsb-d", {"read": 0.95, "insert": 0.05}, "latest"),
        ("ycsb-e", {"scan": 0.95, "insert": 0.05}, "zipfian"),
        ("ycsb-f", {"read": 0.5, "read-modify-write": 0.5}, "zipfian"),
    ],
)
def test_ycsb_workloads_draw_the_published_mixes(
    name: str, mix: dict[str, float], choice: str
) -> None:
    workload = YCSB[name]
    assert (workload.mix, workload.choice) == (mix, choice)
    drawing = operations(CallRecordingClient(), workload)
    found = Counter(drawing.next()[0] for _ in range(20_000))
    for kind, share in mix.items():
        assert found[BenchOperation(kind)] / 20_000 == pytest.approx(share, abs=0.01)


async def test_each_operation_kind_issues_the_matching_calls() -> None:
    store = CallRecordingClient()
    for workload, asked in (
        (PUT, ["put"]),
        (GET, ["get"]),
        (mixed_workload("mixed", 1.0), ["get"]),
        (batch_workload(8), ["put_many"]),
        (
            BenchWorkload("rmw", {BenchOperation.READ_MODIFY_WRITE: 1.0}, KeyDistribution.UNIFORM),
            ["get", "put"],
        ),
    ):
        store.calls.clear()
        _, begin = operations(store, workload).next()
        await begin()
        assert [each[0] for each in store.calls] == asked
        if len(asked) == 2:
            assert store.calls[0][1] == store.calls[1][1]


async def test_a_batch_has_the_configured_number_of_distinct_keys() -> None:
    store = CallRecordingClient()
    drawing = operations(store, batch_workload(64), KeyCounter(64))
    await drawing.next()[1]()
    assert set(store.calls[0][1]) == {key_of(number) for number in range(64)}


async def test_scan_lengths_are_uniform_from_1_to_100() -> None:
    store = CallRecordingClient()
    workload = BenchWorkload("scans", {BenchOperation.SCAN: 1.0}, KeyDistribution.ZIPFIAN)
    drawing = operations(store, workload)
    for _ in range(5_000):
        await drawing.next()[1]()
    lengths = Counter(options.limit for _, options in store.calls)
    assert set(lengths) == set(range(1, SCAN_ENTRIES_MAX + 1))
    assert max(lengths.values()) < 2 * 5_000 / SCAN_ENTRIES_MAX


async def test_inserts_use_new_keys_even_after_a_failed_one() -> None:
    store = CallRecordingClient()
    keys = KeyCounter(10)
    drawing = operations(
        store, BenchWorkload("in", {BenchOperation.INSERT: 1.0}, KeyDistribution.LATEST), keys
    )
    await drawing.next()[1]()
    store.refuses = True
    with pytest.raises(Unavailable):
        await drawing.next()[1]()
    assert [each[1] for each in store.calls] == [key_of(10), key_of(11)]
    assert keys.count == 12


def test_proportions_have_to_add_up() -> None:
    with pytest.raises(InvalidArgument, match="do not add up to 1"):
        BenchWorkload("half", {BenchOperation.READ: 0.5}, KeyDistribution.UNIFORM)


def test_only_write_only_workloads_need_no_preload() -> None:
    loaded = [w.name for w in (PUT, GET, batch_workload(2), *YCSB.values()) if w.needs_preload]
    assert loaded == ["get", *YCSB]
