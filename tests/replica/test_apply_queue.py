"""Committed entries are applied in order, and a scrub mark is reported before any later entry."""

from collections.abc import Sequence
from types import SimpleNamespace
from typing import cast

import pytest

from kvstore.cluster.ids import META_GROUP, GroupId, Index, Term
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.peer.scrub import encode_mark
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.apply_queue import (
    BUNDLE_BYTES_TARGET,
    DELAY_TICKS,
    DELAYED_BYTES_MAX,
    ApplyQueue,
)
from kvstore.server.replica.replica import Replica
from kvstore.server.storage.apply.applier import BatchWork
from kvstore.server.storage.apply.meta_machine import MetaStateMachine

PARTITION = GroupId(1)


class QueueHarness:
    """An apply queue on a fake engine that records each apply, and rejects it while full."""

    def __init__(self) -> None:
        self.is_full = False
        self.done: list[str] = []
        self.replicas = {
            group: cast(
                "Replica",
                SimpleNamespace(
                    group=group,
                    state=None if group == META_GROUP else group,
                    is_awaited=False,
                    settle_applied=lambda _entry, _result: None,
                ),
            )
            for group in (META_GROUP, PARTITION)
        }
        self.queue = ApplyQueue(
            self.replicas,
            self.apply_batch,
            cast("MetaStateMachine", SimpleNamespace(apply=self.apply_meta)),
            lambda replica, last: self.done.append(f"{replica.group} has {last.index}"),
            lambda: None,
            lambda: None,
            None,
            1 << 20,
        )

    def apply_batch(self, work: BatchWork) -> list[list[bytes]]:
        self._record(PARTITION, work[0][1])
        return [[b"" for _ in entries] for _state, entries in work]

    def apply_meta(self, entries: Sequence[Entry]) -> bool:
        self._record(META_GROUP, entries)
        return False

    def _record(self, group: GroupId, entries: Sequence[Entry]) -> None:
        if self.is_full:
            raise ResourceExhausted("full")
        self.done.append(f"{group} applies {[entry.index for entry in entries]}")


def bundle(first: int, *data: bytes) -> list[Entry]:
    return [
        Entry(Index(index), Term(1), EntryKind.NORMAL, each)
        for index, each in enumerate(data, first)
    ]


MARK = encode_mark(at_full_speed=True)


@pytest.mark.parametrize("group", [META_GROUP, PARTITION])
def test_entries_after_a_scrub_mark_are_applied_only_after_the_mark_is_reported(
    group: GroupId,
) -> None:
    engine = QueueHarness()
    engine.replicas[PARTITION].is_awaited = True
    engine.queue.add(group, bundle(4, b"a", MARK, b"b", b"c"))
    engine.queue.run()
    assert engine.done == [
        f"{group} applies [4, 5]",
        f"{group} has 5",
        f"{group} applies [6, 7]",
        f"{group} has 7",
    ]


@pytest.mark.parametrize("group", [META_GROUP, PARTITION])
def test_entries_that_a_full_engine_rejected_are_retried_in_order_on_a_tick(group: GroupId) -> None:
    engine = QueueHarness()
    engine.is_full = True
    engine.replicas[PARTITION].is_awaited = True
    engine.queue.add(group, bundle(1, b"a"))
    engine.queue.run()
    engine.queue.add(group, bundle(2, b"b"))
    engine.queue.run()
    assert engine.queue.refused_ticks == 1
    assert engine.done == []
    engine.is_full = False
    engine.queue.run()
    assert engine.done == [], "only a tick retries"
    engine.queue.tick()
    assert engine.queue.refused_ticks == 0
    assert engine.done == [f"{group} applies [1, 2]", f"{group} has 2"]


LARGE = b"l" * BUNDLE_BYTES_TARGET
TOO_MANY = DELAYED_BYTES_MAX // BUNDLE_BYTES_TARGET


def applies(*indexes: int) -> list[str]:
    return [f"1 applies {list(indexes)}", f"1 has {indexes[-1]}"]


def test_entries_that_nobody_awaits_are_deferred_and_applied_together() -> None:
    engine = QueueHarness()
    for index in (1, 2, 3):
        engine.queue.add(PARTITION, bundle(index, b"a"))
        engine.queue.run()
        engine.queue.tick()
    assert engine.done == []
    for _ in range(DELAY_TICKS - 3):
        engine.queue.tick()
    assert engine.done == applies(1, 2, 3)


def test_the_oldest_deferred_entries_are_applied_at_the_byte_limit() -> None:
    engine = QueueHarness()
    for index in range(1, TOO_MANY):
        engine.queue.add(PARTITION, bundle(index, LARGE))
        engine.queue.run()
    assert engine.done == []
    engine.queue.add(PARTITION, bundle(TOO_MANY, LARGE))
    engine.queue.run()
    assert engine.done == applies(1)
    engine.queue.run()
    assert engine.done == applies(1), "applied entries no longer count"


@pytest.mark.parametrize("ends", ["without a write", "another write"])
def test_deferred_entries_may_exceed_the_byte_limit_for_one_log_write(ends: str) -> None:
    engine = QueueHarness()
    engine.queue.add(PARTITION, bundle(1, *[LARGE] * TOO_MANY))
    engine.queue.run(write_in_flight=7)
    engine.queue.run(write_in_flight=7)
    assert engine.done == []
    engine.queue.run(write_in_flight=8 if ends == "another write" else None)
    assert len(engine.done) == 2
    before = len(engine.done)
    engine.queue.add(PARTITION, bundle(TOO_MANY + 1, LARGE))
    engine.queue.run(write_in_flight=9)
    assert len(engine.done) == before, "entries are deferred again"


def test_bundles_do_not_grow_without_bound_while_the_engine_is_full() -> None:
    engine = QueueHarness()
    engine.is_full = True
    engine.replicas[PARTITION].is_awaited = True
    for index in (1, 2, 3):
        engine.queue.add(PARTITION, bundle(index, LARGE))
        engine.queue.run()
    engine.is_full = False
    engine.queue.tick()
    assert engine.done == applies(1) + applies(2) + applies(3)


def test_dropped_entries_do_not_count_toward_the_byte_limit() -> None:
    engine = QueueHarness()
    engine.queue.add(PARTITION, bundle(1, *[LARGE] * TOO_MANY))
    engine.queue.drop(PARTITION)
    engine.queue.add(PARTITION, bundle(90, b"a"))
    engine.queue.run()
    assert engine.done == []


@pytest.mark.parametrize("group", [META_GROUP, PARTITION])
def test_awaited_entries_are_applied_even_while_a_log_write_is_in_flight(group: GroupId) -> None:
    engine = QueueHarness()
    engine.replicas[PARTITION].is_awaited = True
    engine.queue.add(group, bundle(1, b"a"))
    engine.queue.run(write_in_flight=7)
    assert engine.done == [f"{group} applies [1]", f"{group} has 1"]


def test_catch_up_applies_the_deferred_entries_of_a_partition() -> None:
    engine = QueueHarness()
    engine.queue.add(PARTITION, bundle(1, b"a"))
    engine.queue.catch_up(PARTITION)
    assert engine.done == applies(1)
    engine.queue.catch_up(PARTITION)
    assert engine.done == applies(1)


def test_catch_up_does_not_retry_entries_that_the_engine_rejected() -> None:
    engine = QueueHarness()
    engine.is_full = True
    engine.replicas[PARTITION].is_awaited = True
    engine.queue.add(PARTITION, bundle(1, b"a"))
    engine.queue.run()
    engine.is_full = False
    engine.queue.catch_up(PARTITION)
    assert engine.done == [], "only a tick retries"
