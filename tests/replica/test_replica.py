"""Requests that wait in a replica: each gets a response, none too early, and a definite status only
if the outcome is certain."""

from kvstore.cluster.ids import GroupId, MemberId, group_of
from kvstore.cluster.raft.messages import Message
from kvstore.cluster.raft.ready import Ready
from kvstore.server.replica.log.log_store import LogStore
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionStatus, WriteRequest
from tests.cluster.raft.solo import THREE, TWO, Solo
from tests.replica.world import RAFT, RecordedReply, World

KEY = b"key"


def test_a_pending_write_becomes_unknown_an_election_timeout_after_leadership_is_lost() -> None:
    world = World()
    world.until(world.serves)
    group = group_of(world.partition_of(KEY))
    me = world.leader_of(group)
    assert me is not None
    world.isolate(me)
    written = world.put(KEY, b"open", at=me)
    world.until(lambda: not world.members[me].host.replicas[group].is_leader)
    assert written.status is None
    world.tick(RAFT.election_ticks_max + 1)
    assert written.status is SectionStatus.UNKNOWN


class Leader:
    """The leader of a group of three, which proposes the writes that the test submits."""

    def __init__(self) -> None:
        self.solo = Solo()
        self.replica = Replica(GroupId(1), MemberId(1), self.solo.raft, LogStore(1), None)
        self.lead()

    def lead(self) -> None:
        self.solo.lead()
        self.replica.on_ready(self.solo.bundles[-1])

    def write(self) -> RecordedReply:
        reply = RecordedReply()
        self.replica.waiting_writes.append(WriteRequest(reply, 0, b"command"))
        self.replica.propose_waiting(lambda _, command: command, lambda *_: None)
        self.step()
        return reply

    def step(self, *messages: Message) -> None:
        self.solo.step(*messages)
        self.replica.on_ready(self.solo.bundles[-1])


def test_a_write_whose_index_is_reused_by_another_proposal_is_unknown() -> None:
    """Its entry has left this log, but a peer that has it may win an election and commit it."""
    leader = Leader()
    under_a_first_entry, under_a_proposal = leader.write(), leader.write()
    leader.step(leader.solo.append(term=2, terms=[2], sender=TWO))
    assert leader.solo.raft.last_index == 1
    leader.lead()
    leader.write()
    assert under_a_proposal.status is SectionStatus.UNKNOWN
    assert under_a_first_entry.status is None
    last = leader.solo.raft.last_index
    leader.step(leader.solo.accepts(last, THREE))
    for entry in leader.solo.bundles[-1].committed:
        leader.replica.settle_applied(entry, b"")
    assert under_a_first_entry.status is SectionStatus.NOT_LEADER


KEY = b"key"


def test_concurrent_reads_from_two_rounds_both_succeed() -> None:
    world = World()
    world.until(world.serves)
    leader = world.leader_of(group_of(world.partition_of(KEY)))
    assert leader is not None
    first = world.get(KEY)
    world.soon.popleft()()
    assert world.soon, "the first read is in flight"
    second = world.get(KEY)
    world.run()
    assert (first.status, second.status) == (SectionStatus.OK, SectionStatus.OK)


class SingleReplica:
    """The only replica of its group. The test fetches each `Ready` by hand."""

    def __init__(self) -> None:
        self.solo = Solo(size=1)
        self.solo.tick()
        self.replica = Replica(GroupId(1), MemberId(1), self.solo.raft, LogStore(1), None)

    def take(self) -> Ready:
        ready = self.solo.take()
        self.replica.on_ready(ready)
        return ready


def test_a_confirmed_read_waits_until_its_read_index_is_applied() -> None:
    alone = SingleReplica()
    raft, replica = alone.solo.raft, alone.replica
    written = raft.propose(b"x")
    raft.on_persisted(alone.take().number)
    request = ReadRequest(RecordedReply(), 0, [KEY])
    replica.waiting_reads.append(request)
    replica.request_read_index(context=1, now_us=None)
    ready = alone.take()
    assert [entry.index for entry in ready.committed] == [written]
    assert [read.context for read in ready.read_states] == [1]
    assert replica.take_ready_reads() == []
    raft.on_applied(written)
    assert replica.take_ready_reads() == [request]
