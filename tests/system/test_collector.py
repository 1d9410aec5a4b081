"""A process with many callers runs a full garbage collection only when necessary."""

import gc
from dataclasses import replace
from unittest.mock import Mock

import pytest

from kvstore.system import collector
from kvstore.system.collector import LOAD_MIN, SPARE_BYTES, GcController, ProcessUsage

BUSY = ProcessUsage(load=LOAD_MIN, blocks=1_000_000, resident_bytes=100 << 20)


class Process:
    """A collector that has begun to freeze objects, with a fake `gc` module."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.gc = Mock()
        monkeypatch.setattr(collector, "gc", self.gc)
        self.usage = BUSY
        self.collector = GcController(lambda: self.usage)
        self.collector.check()

    def collects_all_at(self, **usage: int) -> bool:
        self.gc.reset_mock()
        self.usage = replace(BUSY, **usage)
        self.collector.check()
        return [name for name, *_ in self.gc.method_calls] == ["unfreeze", "collect", "freeze"]


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> Process:
    return Process(monkeypatch)


def test_few_callers_leave_the_collector_alone() -> None:
    idle = GcController(lambda: replace(BUSY, load=LOAD_MIN - 1))
    idle.check()
    assert not idle.is_freezing


def test_memory_growth_due_to_more_callers_causes_no_full_collection(process: Process) -> None:
    assert not process.collects_all_at(load=30_000, blocks=6_000_000, resident_bytes=900 << 20)
    assert not process.collects_all_at(resident_bytes=900 << 20)
    assert process.collector.is_freezing


@pytest.mark.parametrize("growth", [{"blocks": 3_000_000}, {"resident_bytes": 2 * SPARE_BYTES}])
def test_other_growth_causes_one_full_collection(process: Process, growth: dict[str, int]) -> None:
    assert process.collects_all_at(**growth)
    assert not process.collects_all_at(**growth)
    assert process.collector.is_freezing


def test_freezing_ends_with_a_full_collection_when_the_callers_have_left(process: Process) -> None:
    assert not process.collects_all_at(load=LOAD_MIN - 1)
    assert process.collects_all_at(load=10)
    assert not process.collector.is_freezing


@pytest.mark.usefixtures("without_collections")
@pytest.mark.parametrize("count", [100, collector.UNFROZEN_OBJECTS_MAX + 1])
def test_objects_are_frozen_only_if_they_are_many(count: int) -> None:
    objects = [[] for _ in range(count)]
    collector.freeze_if_many()
    is_frozen = not any(each is objects for each in gc.get_objects())
    assert is_frozen == (count > collector.UNFROZEN_OBJECTS_MAX)
