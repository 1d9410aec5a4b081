"""The cost of an operation on all three nodes of a cluster: rounds, messages, syncs, bytes and
function calls. Costs are counted, not timed, so they are the same on every machine.

If a change raises a cost, investigate it, and raise the expected figure only for a reason. If it
lowers a cost, lower the figure too, so that the gain is kept.
"""

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from types import FrameType

import pytest

from kvstore.cluster.ids import META_GROUP, ReplicaId, group_of
from kvstore.codec.command import HISTORY_KINDS, OperationKind, encode_command
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.net.wire.peer import PeerHandshake, encode_peer_batch
from kvstore.server.commitlog.commit_log import LogPosition, LogRecord
from kvstore.server.replica.log.log_pipeline import AppendLog
from kvstore.server.replica.requests import ReadRequest, SectionStatus
from tests.replica.world import LONG_TICKS, RecordedReply, World

BATCHES = 50
VALUE = b"v" * 256
TOLERANCE = 0.1
HANDSHAKE = PeerHandshake("cluster", 1, 2, "127.0.0.1:7001")


class CountingLog:
    """A commit log whose records are counted."""

    def __init__(self, log: AppendLog) -> None:
        self._log = log
        self.bytes = 0

    def append(self, records: Sequence[LogRecord]) -> list[LogPosition]:
        self.bytes += sum(len(record.payload) for record in records)
        return self._log.append(records)


@dataclass
class Costs:
    """The cost of one batch that runs to completion before the next one starts."""

    rounds: float
    messages: float
    syncs: float
    log_bytes: float
    peer_bytes: float
    calls: float


def measure(batch: Callable[[World, int], RecordedReply], partitions: int) -> Costs:
    """Returns the average cost of sequential batches, after a warm-up that is not counted."""
    world = World(partitions=partitions, seed=5, segment_bytes=1 << 22)
    world.until(world.serves)
    world.tick(3)
    logs = [CountingLog(member.commit_log) for member in world.nodes]
    for member, log in zip(world.nodes, logs, strict=True):
        member.host.parts.pipeline._log = log
    sent = 0
    deliver = world.deliver

    def count_bytes(sender: ReplicaId, to: ReplicaId, messages: tuple[object, ...]) -> None:
        nonlocal sent
        sent += encode_peer_batch(sender, to, HANDSHAKE, messages).ByteSize()  # type: ignore[arg-type]
        deliver(sender, to, messages)  # type: ignore[arg-type]

    def totals() -> list[int]:
        nodes = [member.host for member in world.nodes]
        return [
            sum(host.rounds for host in nodes),
            sum(host.messages_sent for host in nodes),
            sum(host.parts.pipeline.syncs for host in nodes),
            sum(log.bytes for log in logs),
            sent,
        ]

    def run(numbers: range) -> None:
        for number in numbers:
            reply = batch(world, number)
            world.run()
            assert reply.status is SectionStatus.OK

    run(range(BATCHES))
    world.deliver = count_bytes  # type: ignore[method-assign]
    before = totals()
    run(range(BATCHES, 2 * BATCHES))
    costs = [(after - was) / BATCHES for after, was in zip(totals(), before, strict=True)]
    world.deliver = deliver  # type: ignore[method-assign]
    calls = count_calls(lambda: run(range(2 * BATCHES, 3 * BATCHES)))
    return Costs(*[*costs, calls / BATCHES])


def count_calls(work: Callable[[], None]) -> int:
    """How many Python functions `work` calls."""
    calls = 0

    def on_event(_frame: FrameType, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event == "call"

    before = sys.getprofile()
    sys.setprofile(on_event)
    try:
        work()
    finally:
        sys.setprofile(before)
    return calls


def puts(count: int) -> Callable[[World, int], RecordedReply]:
    """Returns a function that sends a batch of `count` puts to one partition."""

    def batch(world: World, number: int) -> RecordedReply:
        partition = world.partition_of(b"key")
        keys = [b"{key}%d" % (each % 200) for each in range(number * count, (number + 1) * count)]
        kinds = bytes([OperationKind.PUT]) * count
        leader = world.leader_of(group_of(partition))
        assert leader is not None
        command = encode_command(kinds, keys, [VALUE] * count)
        return world.write(group_of(partition), command, leader)

    return batch


def with_history(
    batch: Callable[[World, int], RecordedReply],
) -> Callable[[World, int], RecordedReply]:
    """Wraps `batch` so that the partition keeps its history for watchers."""

    def first_ordered(world: World, number: int) -> RecordedReply:
        if number == 0:
            group = group_of(world.partition_of(b"key"))
            leader = world.leader_of(group)
            assert leader is not None
            order = encode_retention(RetentionCommand(is_enabled=True))
            world.write(group, encode_command(HISTORY_KINDS, [b""], [order]), leader)
        return batch(world, number)

    return first_ordered


def gets(count: int) -> Callable[[World, int], RecordedReply]:
    def batch(world: World, number: int) -> RecordedReply:
        group = group_of(world.partition_of(b"key"))
        leader = world.leader_of(group)
        assert leader is not None
        reply = RecordedReply()
        request = ReadRequest(reply, 0, [b"{key}%d" % each for each in range(count)])
        world.members[leader].host.read(group, request, LONG_TICKS)
        return reply

    return batch


def gets_of_all(world: World, _number: int) -> RecordedReply:
    """Sends one get to the leader of each partition."""
    last = RecordedReply()
    for member in world.nodes:
        for group, replica in member.host.replicas.items():
            if replica.is_leader and group != META_GROUP:
                last = RecordedReply()
                member.host.read(group, ReadRequest(last, 0, [b"key"]), LONG_TICKS)
    return last


EXPECTED = {
    "a put alone": (puts(1), 4, Costs(4, 4, 3, 1095, 932, 728)),
    "64 puts of one partition": (puts(64), 4, Costs(4.36, 4, 3, 52_590, 35_270, 1267)),
    "64 puts, kept for watchers": (
        with_history(puts(64)),
        4,
        Costs(4.36, 4, 3, 52_590, 35_270, 1283),
    ),
    "a get alone": (gets(1), 4, Costs(1, 2.04, 0, 0, 139, 189)),
    "64 gets of one partition": (gets(64), 4, Costs(1, 2.04, 0, 0, 139, 189)),
    "a get of each of 64 partitions": (gets_of_all, 64, Costs(3, 6.12, 0, 0, 865, 6917)),
}


@pytest.mark.parametrize("case", EXPECTED)
def test_operation_costs_match_the_recorded_baseline(case: str) -> None:
    batch, partitions, expected = EXPECTED[case]
    found = measure(batch, partitions)
    for each in fields(Costs):
        cost, known = getattr(found, each.name), getattr(expected, each.name)
        assert cost == pytest.approx(known, rel=TOLERANCE), f"{each.name}: {found}"
