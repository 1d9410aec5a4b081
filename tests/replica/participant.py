"""A partition that takes part in transactions. The test plays their primary partitions."""

from kvstore.cluster.ids import Index, PartitionId, group_of
from kvstore.codec.change import ChangeStatus, decode_change_result
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.results import decode_results
from kvstore.codec.steps import (
    Prepare,
    Resolve,
    decode_step_result,
    encode_prepare,
    encode_resolve,
    is_timed_operation,
)
from kvstore.codec.transaction import Operations, PartitionTransaction
from kvstore.server.replica.requests import SectionStatus
from tests.replica.world import LONG_TICKS, RAFT, RecordedReply, World
from tests.storage.apply.partition import operations

GROUP = group_of(PartitionId(0))


def prepare(name, *steps, ranges=(), piece=0):
    part = PartitionTransaction([], operations(*steps), Operations(), ranges)
    step = Prepare(name.ljust(16), 1000, b"home", part, piece)
    return OperationKind.PREPARE, b"any", encode_prepare(step)


def resolve(name, intent=0):
    """Builds the step that releases the intent of `name`. Passing its number commits it."""
    step = Resolve(name.ljust(16), intent, int(intent > 0))
    return OperationKind.RESOLVE, b"any", encode_resolve(step)


def command_of(*steps):
    parts = operations(*steps)
    timed = any(is_timed_operation(kind, argument) for kind, _key, argument in steps)
    return encode_command(parts.kinds, parts.keys, parts.arguments, timed=timed, knows_intents=True)


class Participant(World):
    """Three nodes with one partition."""

    def __init__(self):
        super().__init__(partitions=1)
        self.until(self.serves)
        self.tick(RAFT.election_ticks_max)
        self.leader = self.leader_of(GROUP)
        self.follower = next(each for each in self.members if each != self.leader)
        self.host = self.members[self.leader].host
        self.replica = self.host.replicas[GROUP]
        self.status_requests = {}
        """The intents whose status the leader has requested, by transaction name."""
        self.host.parts.intent_reads.check_status = lambda _replica, intent: (
            self.status_requests.update({intent.step.id.strip(): intent})
        )

    def send(self, *steps):
        reply = self.write(GROUP, command_of(*steps), self.leader)
        self.run()
        return reply

    def do(self, *steps):
        """Applies a command and returns the extras of its results."""
        reply = self.send(*steps)
        assert reply.status is SectionStatus.OK
        return decode_results(reply.response.result).extras or [None] * len(steps)

    def step(self, step):
        return decode_step_result(self.do(step)[0])

    def is_blocked(self, write):
        """Whether `write` is rejected because an intent locks its key."""
        (extra,) = self.do(write)
        return extra is not None and decode_change_result(extra).status is ChangeStatus.HELD

    def read(self, make, at=None):
        """Sends the read that `make` builds: linearizable, or to the replica `at`."""
        reply = RecordedReply()
        if at is None:
            self.host.read(GROUP, make(reply), LONG_TICKS)
        else:
            self.members[at].host.read_anywhere(GROUP, make(reply), LONG_TICKS)
        self.run()
        return reply

    def report_txn_status(self, name, *, committed):
        """Acts as the leader does when the primary partition reports the status of `name`."""
        intent = self.status_requests.pop(name)
        done_at = Index(0)
        if committed:
            done_at = self.host.propose(self.replica, command_of(resolve(name, intent.index)))
        intent_reads = self.host.parts.intent_reads
        intent_reads.resume(
            self.replica, intent, intent_reads.take_waiting(GROUP, intent.step.id), done_at
        )
        self.run()
