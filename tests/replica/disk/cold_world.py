"""A cluster whose engines are on slow disks, and count the reads that hold up the event loop."""

from kvstore.cluster.ids import group_of
from kvstore.codec.command import encode_command
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.replica.requests import ReadRequest, SectionStatus
from kvstore.server.storage.engine.engine import PAGE_S_MAX
from kvstore.server.storage.engine.keys import is_data_key
from tests.replica.world import LONG_TICKS, RAFT, RecordedReply, World

KEYS_PER_PAGE = 4


def command_of(kind, keys, argument, *, timed=False):
    return encode_command(bytes([kind]) * len(keys), keys, [argument] * len(keys), timed=timed)


class ColdDisk(MemoryEngine):
    """After `chill`, only prefetched keys are cached, and a page of a scan takes all its time."""

    def __init__(self):
        super().__init__()
        self.cached = {}
        self.capacity = 1 << 30
        self.blocking_reads = []
        self.pages = 0

    def chill(self):
        self.is_disk_slow = True
        self.cached.clear()

    def uncached(self, prefix, keys):
        wanted = [prefix + key for key in dict.fromkeys(keys)]
        return [key for key in wanted if self.is_disk_slow and key not in self.cached]

    def prefetch(self, keys):
        self.cached.update(dict.fromkeys(keys))
        while len(self.cached) > self.capacity:
            del self.cached[next(iter(self.cached))]
        return super().prefetch(keys)

    def get_many(self, keys):
        missed = [key for key in self.uncached(b"", keys) if is_data_key(key)]
        self.blocking_reads += missed
        self.read_s += 0.001 * len(missed)
        return super().get_many(keys)

    def page_limit(self, limit):
        if not self.is_disk_slow:
            return limit
        self.pages += 1
        self.read_s += PAGE_S_MAX * 1.001
        return min(limit, KEYS_PER_PAGE)

    def scan(self, start, end, *, limit, **options):
        return super().scan(start, end, limit=self.page_limit(limit), **options)

    def view(self, start, end):
        is_slow, self.is_disk_slow = self.is_disk_slow, False
        view = super().view(start, end)
        self.is_disk_slow, scan = is_slow, view.scan
        view.scan = lambda start, end=None, *, limit, **options: scan(
            start, end, limit=self.page_limit(limit), **options
        )
        return view


class ColdWorld(World):
    """A world whose reader threads can be held, and that notes the most pages of any turn."""

    def __init__(self, partitions=1, **settings):
        self.most_pages = 0
        super().__init__(partitions=partitions, caches_headers=True, **settings)
        self.group = group_of(self.partition_of(b"key"))
        self.until(self.serves)
        self.tick(RAFT.election_ticks_max)

    def start(self, me, files, engine):
        super().start(me, files, engine if isinstance(engine, ColdDisk) else ColdDisk())

    @property
    def leader(self):
        return self.members[self.leader_of(self.group)]

    def chill(self):
        """Lets all replicas apply what is committed, and empties their caches."""
        self.tick(10)
        for member in self.nodes:
            member.engine.chill()

    def hold_reads(self):
        for member in self.nodes:
            member.readers.is_holding = True

    def finish_reads(self, *members):
        for member in members or self.nodes:
            member.readers.is_holding = False
            member.readers.release()
        self.run()

    def blocking_reads(self):
        return [key for member in self.nodes for key in member.engine.blocking_reads]

    def send(self, kind, keys, argument, *, timed=False):
        """Starts a write of one operation on each key."""
        command = command_of(kind, keys, argument, timed=timed)
        reply = self.write(self.group, command, self.leader.replica_id)
        self.run()
        return reply

    def propose(self, kind, keys, argument):
        """Puts a write into the log although its records are on disk, as after an eviction."""
        host = self.leader.host
        host.propose(host.replicas[self.group], command_of(kind, keys, argument))
        self.run()

    def do(self, *arguments, **options):
        reply = self.send(*arguments, **options)
        assert reply.status is SectionStatus.OK, reply.response

    def read(self, query):
        reply = RecordedReply()
        self.leader.host.read(self.group, ReadRequest(reply, 0, query), LONG_TICKS)
        return reply

    def in_one_turn(self, action):
        before = [member.engine.pages for member in self.nodes]
        action()
        pages = [
            member.engine.pages - then for member, then in zip(self.nodes, before, strict=True)
        ]
        self.most_pages = max(self.most_pages, *pages)

    def run(self):
        for _ in range(100_000):
            if not self.soon:
                return
            self.in_one_turn(self.soon.popleft())
        raise AssertionError("the world does not come to rest")

    def tick_without_running(self):
        self.in_one_turn(super().tick_without_running)
