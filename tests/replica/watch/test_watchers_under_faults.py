"""Watchers follow a partition while its nodes crash, lose power and are cut off, and its log is
compacted. They get every event of their ranges once and in order, from any replica."""

from random import Random

import pytest

from kvstore.cluster.ids import ReplicaId
from kvstore.codec.command import encode_command
from kvstore.codec.watch.events import decode_events
from kvstore.server.control.compactor import CompactionPolicy
from kvstore.server.replica.watch.events_call import EventsStatus
from tests.replica.faults.test_host_under_faults import Faults
from tests.replica.watched import PUT, Ranges, RecordedPoll, WatchWorld

STEPS = 300
KEYS = [b"a", b"b", b"c", b"d", b"e"]
Seen = list[tuple[int, bytes]]
"""Revisions and keys."""


class Reader:
    """A watcher that resumes after its last revision, at a random node."""

    def __init__(self, ranges: Ranges) -> None:
        self.ranges = ranges
        self.after = 0
        self.seen: Seen = []
        self._call: tuple[ReplicaId, object, RecordedPoll] | None = None

    def step(self, world: WatchWorld, random: Random) -> None:
        if self._call is None:
            me = random.choice(list(world.members)) if world.members else None
            if me is not None and world.group in world.members[me].host.replicas:
                call = world.poll(self.after, *self.ranges, at=me, wait_ticks=random.randrange(20))
                self._call = me, world.members[me], call
            return
        me, member, call = self._call
        if call.has_response:
            self._call = None
            self._take(call)
        elif world.members.get(me) is not member:
            self._call = None  # it crashed

    def _take(self, call: RecordedPoll) -> None:
        found = call.result
        assert found.status is not EventsStatus.GONE
        if found.status is EventsStatus.ELSEWHERE:
            return
        for data in found.events:
            self.seen += chosen(data, self.after, self.ranges)
        assert found.through >= self.after
        self.after = found.through


def chosen(data: bytes, after: int, ranges: Ranges) -> Seen:
    """Returns the events in `data` that lie in `ranges` and after the revision `after`."""
    events = decode_events(data)
    return [
        (revision, key)
        for revision, key in zip(events.revisions, events.keys, strict=True)
        if revision > after
        and (not ranges or any(start <= key and (not end or key < end) for start, end in ranges))
    ]


@pytest.mark.parametrize("seed", range(30))
def test_watchers_get_every_event_exactly_once_under_faults(seed: int) -> None:
    random = Random(seed)
    world = WatchWorld(
        seed=seed,
        segment_bytes=random.choice([1 << 10, 1 << 12]),
        compaction=CompactionPolicy(0, 1, 5),
        snapshot_chunk_bytes=random.choice([100, 256 << 10]),
    )
    readers = [Reader(()), Reader(((b"b", b"c"), (b"d", None))), Reader(((b"c", b"c\0"),))]
    faults = Faults(world, random)
    for _ in range(STEPS):
        faults.step()
        leader = world.leader_of(world.group)
        if leader is not None and random.random() < 0.4:
            keys = random.choices(KEYS, k=random.randint(1, 4))
            values = [b"value" * random.randrange(9) for _ in keys]
            world.write(world.group, encode_command(bytes([PUT] * len(keys)), keys, values), leader)
        for _ in range(random.randrange(30)):
            if world.soon:
                world.soon.popleft()()
        if random.random() < 0.5:
            world.tick()
        for reader in readers:
            reader.step(world, random)
        assert faults.problems() == []
    faults.end()
    world.until(lambda: world.leader_of(world.group) is not None and world.serves(), ticks=2000)
    world.put(b"c", b"d")  # the last
    last = world.revision()
    for reader in readers:
        while reader.after < last:
            reader.step(world, random)
            world.tick()
    replica = world.members[world.leader].host.replicas[world.group]
    assert replica.state is not None
    records = replica.state.history.read(0, 1 << 30).records
    for reader in readers:
        assert reader.seen == [each for data in records for each in chosen(data, 0, reader.ranges)]
    assert len(readers[0].seen) == last > 5
