"""A log that other leaders keep busy still takes a node's own entries, in the same writes."""

from kvstore.cluster.ids import group_of
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, encode_command
from kvstore.server.replica.log.log_pipeline import STUCK_TICKS
from kvstore.server.replica.requests import SectionStatus
from tests.replica.world import RAFT, TICK_MS, World, value_of


class BusyLog(World):
    """`node` leads the partition of the key `own`, and follows that of the key `foreign`."""

    def __init__(self):
        super().__init__(partitions=6)
        self.until(self.serves)
        self.tick(2 * RAFT.election_ticks_max)
        self.balancers_paused = True
        keys = {self.leader_of(self.group_of(b"%d" % n)): b"%d" % n for n in range(50)}
        (self.me, self.own), (_, self.foreign), *_ = keys.items()
        self.node = self.members[self.me]

    def group_of(self, key):
        return group_of(self.partition_of(key))

    def put_with_ttl(self, ticks):
        """Puts the key `own`, and returns the leader's replica."""
        change = encode_change(Mutation(Action.PUT, b"value", ttl_ms=ticks * TICK_MS))
        command = encode_command(bytes([OperationKind.CHANGE]), [self.own], [change], timed=True)
        self.write(self.group_of(self.own), command, self.me)
        self.run()
        return self.node.host.replicas[self.group_of(self.own)]

    def begin_write(self):
        self.node.worker.is_holding = True
        self.put(self.foreign, b"first")
        self.run()
        assert self.node.host.parts.pipeline.is_busy

    def finish_write(self):
        """Completes one write of the log, during which another leader's entry has arrived."""
        self.put(self.foreign, b"next")
        self.run()
        for _ in range(len(self.node.worker.held)):
            self.node.worker.held.popleft()()
        self.run()
        assert self.node.host.parts.pipeline.is_busy


def test_a_put_shares_the_next_write_with_the_entries_of_other_leaders():
    world = BusyLog()
    world.begin_write()
    reply = world.put(world.own, b"value")
    world.finish_write()
    assert reply.status is None
    world.finish_write()
    assert reply.status is SectionStatus.OK


def test_a_key_expires_on_time_although_the_log_is_busy_at_every_tick():
    world = BusyLog()
    state = world.put_with_ttl(ticks=10).state
    world.begin_write()
    exists = []
    for _ in range(14):
        world.tick()
        world.finish_write()
        exists.append(state.get_many([world.own]) != [None])
    assert all(exists[:9])
    assert not exists[-1]


def test_a_get_does_not_return_an_expired_key_during_a_slow_write():
    world = BusyLog()
    world.put_with_ttl(ticks=3)
    world.begin_write()
    world.tick(5)
    read = world.get(world.own)
    for _ in range(3):
        world.finish_write()
    assert value_of(read) is None


def test_no_expiry_is_proposed_while_the_log_hangs():
    world = BusyLog()
    replica = world.put_with_ttl(ticks=STUCK_TICKS + 2)
    last = replica.log.last_index()
    world.begin_write()
    world.tick(STUCK_TICKS + 5)
    assert replica.log.last_index() == last
