"""Each subscriber gets its events once and in order, whatever nodes and other subscribers do."""

from collections.abc import Sequence
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from kvstore.client.watch.key_index import covering_ranges
from kvstore.client.watch.subscribers import (
    RANGES_MAX,
    FeedSubscriber,
    FeedSubscribers,
    PartitionProgress,
    PartitionResponse,
)
from kvstore.codec.command import OperationKind
from kvstore.codec.key_ranges import KeyRange, are_within
from kvstore.codec.watch.events import Events, TransactionEvents, encode_events

KEYS = (b"a", b"b", b"c")
PARTITIONS = (0, 1)


class Reader:
    """A subscriber of one key, which checks what is delivered to it."""

    def __init__(self, first: bytes, positions: dict[int, int], takes: int) -> None:
        self.first = first
        self.positions = positions
        self.delivered: dict[int, list[int]] = {partition: [] for partition in positions}
        self.through = dict(positions)
        self.takes = takes
        """The reader reports that it is full once in this many deliveries."""
        self.deliveries = 0
        self.subscriber = FeedSubscriber(
            [(first, first + b"\0")], positions, self.deliver, events_only=False
        )

    def deliver(self, progress: PartitionProgress) -> bool:
        self.delivered[progress.partition] += [each.revision for each in progress.events]
        assert progress.through_revision >= self.through[progress.partition]
        self.through[progress.partition] = progress.through_revision
        self.deliveries += 1
        return self.deliveries % self.takes != 0


class SubscribersMachine(RuleBasedStateMachine):
    """Partitions get writes; nodes respond late, twice, and with different lags."""

    @initialize()
    def begin(self) -> None:
        self.subscribers = FeedSubscribers(keys_only=False)
        self.keys: dict[int, list[bytes]] = {partition: [] for partition in PARTITIONS}
        self.readers: list[Reader] = []
        self.polls: list[tuple[int, int, int, int, Sequence[KeyRange]]] = []
        """The arguments of `respond` for each poll in flight."""

    def respond(
        self, partition: int, after: int, most: int, lag: int, ranges: Sequence[KeyRange]
    ) -> PartitionResponse:
        """Returns the response for `ranges` of a replica that lacks the last `lag` writes."""
        keys = self.keys[partition]
        known = len(keys) - min(lag, len(keys))
        through = max(after, min(known, after + most))
        revisions = [
            revision
            for revision in range(1, through + 1)
            if are_within([(keys[revision - 1], keys[revision - 1] + b"\0")], ranges)
        ]
        names = [keys[revision - 1] for revision in revisions]
        kinds = bytes((OperationKind.PUT,)) * len(revisions)
        record = encode_events(Events(revisions, kinds, names, [b""] * len(revisions)))
        is_all = through >= known
        return PartitionResponse(partition, after, [record], min(through, known), int(is_all))

    @rule(partition=st.sampled_from(PARTITIONS), key=st.sampled_from(KEYS))
    def write(self, partition: int, key: bytes) -> None:
        self.keys[partition].append(key)

    @rule(first=st.sampled_from(KEYS), ago=st.integers(0, 3), takes=st.integers(1, 9))
    def follow(self, first: bytes, ago: int, takes: int) -> None:
        positions = {each: max(0, len(keys) - ago) for each, keys in self.keys.items()}
        reader = Reader(first, positions, takes + 1)
        self.readers.append(reader)
        for partition in PARTITIONS:
            if partition in self.subscribers.positions:
                self.subscribers.join(reader.subscriber, partition)

    @rule(partition=st.sampled_from(PARTITIONS), most=st.integers(1, 5), lag=st.integers(0, 2))
    def ask_for_all(self, partition: int, most: int, lag: int) -> None:
        after = self.subscribers.positions.get(partition)
        if after is not None:
            self.polls.append((partition, after, most, lag, self.subscribers.ranges))

    @rule()
    def tell_all(self) -> None:
        for poll in self.polls:
            self.subscribers.detach_uncovered(poll[:1], poll[-1])
            self.subscribers.deliver_shared(self.respond(*poll))
            self.subscribers.detach_full()
        self.polls.clear()

    @rule(most=st.integers(1, 5), lag=st.integers(0, 2))
    def read_past(self, most: int, lag: int) -> None:
        for reader in self.readers:
            subscriber = reader.subscriber
            subscriber.is_full = False
            for partition in sorted(subscriber.behind):
                answer = self.respond(
                    partition, subscriber.seen[partition], most, lag, subscriber.polled_ranges
                )
                self.subscribers.deliver_history(subscriber, answer)
            self.subscribers.detach_full()

    @rule(which=st.integers(0, 9))
    def leave(self, which: int) -> None:
        if self.readers:
            self.subscribers.leave(self.readers[which % len(self.readers)].subscriber)

    @invariant()
    def each_has_its_events_up_to_its_progress(self) -> None:
        for reader in getattr(self, "readers", ()):
            progress = self.subscribers.progress(reader.subscriber)
            for partition, since in reader.positions.items():
                expected = [
                    revision
                    for revision, key in enumerate(self.keys[partition], 1)
                    if since < revision <= progress[partition] and key == reader.first
                ]
                assert reader.delivered[partition] == expected


TestSubscribers = SubscribersMachine.TestCase
TestSubscribers.settings = settings(max_examples=150, stateful_step_count=40)


@given(st.booleans())
def test_events_of_a_transaction_carry_its_id_and_size(keys_only: bool) -> None:
    reader = Reader(b"a", {0: 0}, 99)
    events = Events([1, 0, 2], bytes((1, 1, 2)), [b"a"] * 3, [b"v", b"", b""])
    events.transactions = [TransactionEvents(1, 2, 7, b"\x0f")]
    given: list[PartitionProgress] = []
    reader.subscriber.deliver = lambda progress: bool(given.append(progress)) or True
    subscribers = FeedSubscribers(keys_only=keys_only)
    subscribers.deliver_history(
        reader.subscriber, PartitionResponse(0, 0, [encode_events(events)], 2, 5)
    )
    first, second = given[0].events
    assert (first.value, first.transaction) == (None if keys_only else b"v", None)
    assert (second.value, second.transaction, second.transaction_writes) == (None, "0f", 7)


def test_narrowing_stops_polling_the_gaps_between_subscribed_ranges() -> None:
    """If the user may not read a gap, all subscribers would be denied and keep polling alone."""
    subscribers, ranges = (
        FeedSubscribers(keys_only=False),
        [(b"%03d" % n, b"%03d!" % n) for n in range(99)],
    )
    readers = [
        FeedSubscriber([each], {0: 0}, lambda _news: True, events_only=True) for each in ranges[:98]
    ]
    readers.append(FeedSubscriber(ranges, {0: 0}, lambda _news: True, events_only=True))
    for subscriber in readers:
        assert subscribers.join(subscriber, 0)
    assert len(subscribers.ranges) == len(readers[-1].polled_ranges) == RANGES_MAX
    assert subscribers.narrow(readers)
    assert subscribers.ranges == readers[-1].polled_ranges == tuple(ranges)
    assert not subscribers.narrow(readers)


def test_subscribers_join_and_leave_without_merging_the_ranges_of_all_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    subscribers = FeedSubscribers(keys_only=False)
    readers = [Reader(b"%04d" % number, {0: 0}, 1).subscriber for number in range(2100)]
    for subscriber in readers[:2000]:
        subscribers.join(subscriber, 0)
    assert subscribers.ranges
    unite = Mock(wraps=covering_ranges)
    monkeypatch.setattr("kvstore.client.watch.subscribers.covering_ranges", unite)
    for leaving, coming in zip(readers, readers[2000:], strict=False):
        subscribers.leave(leaving)
        subscribers.join(coming, 0)
        assert are_within(coming.ranges, subscribers.ranges)
    assert max(len(call.args[0]) for call in unite.call_args_list) <= RANGES_MAX + 1
