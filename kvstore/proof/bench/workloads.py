"""Benchmark workloads: mixes of operations, and how their keys are chosen.

ycsb-a to ycsb-f are YCSB's core workloads, with the published proportions, key distributions and
scan lengths. Unlike in YCSB, a record is one value rather than ten fields: an update writes all of
it, and the user chooses its size.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum, unique
from itertools import accumulate
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.errors import InvalidArgument
from kvstore.proof.bench.generators import (
    KeyCounter,
    KeyGenerator,
    ScrambledZipfian,
    SkewedLatest,
    Uniform,
)

if TYPE_CHECKING:
    from kvstore import AsyncClient

SCAN_ENTRIES_MAX: Final = 100
KEY_PREFIX: Final = b"bench/"


@unique
class BenchOperation(StrEnum):
    """The kinds of operation that a benchmark workload mixes."""

    READ = "read"
    UPDATE = "update"
    INSERT = "insert"
    SCAN = "scan"
    READ_MODIFY_WRITE = "read-modify-write"
    BATCH = "batch"
    """Several puts, awaited together (`put_many`)."""


@unique
class KeyDistribution(StrEnum):
    """The distribution from which a benchmark workload draws its keys."""

    UNIFORM = "uniform"
    ZIPFIAN = "zipfian"
    """Scrambled zipfian, whose popular keys are scattered."""
    LATEST = "latest"


@dataclass(frozen=True, slots=True)
class BenchWorkload:
    """A named mix of operations, with its key distribution."""

    name: str
    mix: Mapping[BenchOperation, float]
    """The proportion of each kind of operation. The proportions add up to 1."""
    choice: KeyDistribution
    batch: int = 1
    """Puts in one operation of kind BATCH."""

    def __post_init__(self) -> None:
        if abs(sum(self.mix.values()) - 1.0) > 1e-9 or min(self.mix.values()) < 0:
            raise InvalidArgument(f"the proportions of {self.name} do not add up to 1: {self.mix}")

    @property
    def needs_preload(self) -> bool:
        """Whether the keys must be loaded before the workload starts."""
        return not self.mix.keys() <= {BenchOperation.UPDATE, BenchOperation.BATCH}


def _single_kind_workload(name: str, kind: BenchOperation) -> BenchWorkload:
    return BenchWorkload(name, {kind: 1.0}, KeyDistribution.UNIFORM)


def mixed_workload(name: str, read_share: float) -> BenchWorkload:
    """Returns a workload of reads and updates on uniformly chosen keys."""
    mix = {BenchOperation.READ: read_share, BenchOperation.UPDATE: 1.0 - read_share}
    return BenchWorkload(
        name, {kind: share for kind, share in mix.items() if share}, KeyDistribution.UNIFORM
    )


def batch_workload(count: int) -> BenchWorkload:
    """Returns a workload of `put_many` calls, each with `count` uniformly chosen keys."""
    return BenchWorkload("batch", {BenchOperation.BATCH: 1.0}, KeyDistribution.UNIFORM, count)


PUT: Final = _single_kind_workload("put", BenchOperation.UPDATE)
GET: Final = _single_kind_workload("get", BenchOperation.READ)

YCSB: Final[Mapping[str, BenchWorkload]] = {
    each.name: each
    for each in (
        BenchWorkload(
            "ycsb-a",
            {BenchOperation.READ: 0.5, BenchOperation.UPDATE: 0.5},
            KeyDistribution.ZIPFIAN,
        ),
        BenchWorkload(
            "ycsb-b",
            {BenchOperation.READ: 0.95, BenchOperation.UPDATE: 0.05},
            KeyDistribution.ZIPFIAN,
        ),
        BenchWorkload("ycsb-c", {BenchOperation.READ: 1.0}, KeyDistribution.ZIPFIAN),
        BenchWorkload(
            "ycsb-d",
            {BenchOperation.READ: 0.95, BenchOperation.INSERT: 0.05},
            KeyDistribution.LATEST,
        ),
        BenchWorkload(
            "ycsb-e",
            {BenchOperation.SCAN: 0.95, BenchOperation.INSERT: 0.05},
            KeyDistribution.ZIPFIAN,
        ),
        BenchWorkload(
            "ycsb-f",
            {BenchOperation.READ: 0.5, BenchOperation.READ_MODIFY_WRITE: 0.5},
            KeyDistribution.ZIPFIAN,
        ),
    )
}


def key_of(number: int) -> bytes:
    """Returns the key for `number`. Keys sort in numeric order up to 10⁸."""
    return b"%b%08d" % (KEY_PREFIX, number)


class OperationSource:
    """Draws the operations of one benchmark caller, in the proportions of its workload."""

    __slots__ = (
        "_bounds",
        "_by_kind",
        "_choose",
        "_client",
        "_counter",
        "_draw",
        "_kinds",
        "_only",
        "_random",
        "_value",
        "_workload",
    )

    def __init__(
        self,
        client: AsyncClient,
        workload: BenchWorkload,
        counter: KeyCounter,
        value: bytes,
        random: Random,
    ) -> None:
        self._client = client
        self._workload = workload
        self._counter = counter
        self._value = value
        self._random = random
        self._draw = random.random
        self._choose = key_generator(workload.choice, counter, random)
        by_kind: dict[BenchOperation, Callable[[], Awaitable[object]]] = {
            BenchOperation.READ: self._read,
            BenchOperation.UPDATE: self._update,
            BenchOperation.INSERT: self._insert,
            BenchOperation.SCAN: self._scan,
            BenchOperation.READ_MODIFY_WRITE: self._read_modify_write,
            BenchOperation.BATCH: self._batch,
        }
        self._kinds = [(kind, by_kind[kind]) for kind in workload.mix]
        self._bounds = list(accumulate(workload.mix.values()))
        self._only = self._kinds[0] if len(self._kinds) == 1 else None

    def next(self) -> tuple[BenchOperation, Callable[[], Awaitable[object]]]:
        """Returns the kind of the next operation, and the function that starts it."""
        if self._only is not None:
            return self._only
        u = self._draw()
        for bound, each in zip(self._bounds, self._kinds, strict=True):
            if u < bound:
                return each
        return self._kinds[-1]

    def _read(self) -> Awaitable[object]:
        return self._client.get(key_of(self._choose()))

    def _update(self) -> Awaitable[object]:
        return self._client.put(key_of(self._choose()), self._value)

    async def _insert(self) -> None:
        position = self._counter.begin_insert()
        try:
            await self._client.put(key_of(self._counter.key_number(position)), self._value)
        finally:
            self._counter.end_insert(position)

    async def _scan(self) -> None:
        start = key_of(self._choose())
        entries = 1 + int(self._draw() * SCAN_ENTRIES_MAX)
        async for _entry in self._client.scan(prefix=KEY_PREFIX, start=start, limit=entries):
            pass

    async def _read_modify_write(self) -> None:
        key = key_of(self._choose())
        await self._client.get(key)
        await self._client.put(key, self._value)

    def _batch(self) -> Awaitable[object]:
        keys: dict[bytes, bytes] = {}
        while len(keys) < self._workload.batch:
            keys[key_of(self._choose())] = self._value
        return self._client.put_many(keys)


def key_generator(choice: KeyDistribution, counter: KeyCounter, random: Random) -> KeyGenerator:
    """Returns the key generator for `choice`. Zipfian draws only from the initial keys."""
    if choice is KeyDistribution.UNIFORM:
        return Uniform(counter.count, random)
    if choice is KeyDistribution.ZIPFIAN:
        return ScrambledZipfian(counter.count, random)
    return SkewedLatest(counter, random)
