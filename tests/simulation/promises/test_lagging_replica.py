"""Session and stale reads of every kind, by clients that reach only a replica which is behind.

In random runs, replicas catch up too soon to expose a read that asks for too little.
"""

import asyncio
from types import SimpleNamespace

import pytest

from kvstore import Compare, ConditionFailed, Get, OutcomeUnknown, Stale, Unavailable
from kvstore.proof.workloads.mixed.grpc_caller import GrpcCaller
from tests.simulation.stage import a_stage, key_in

KEY, ELSEWHERE = key_in(0), key_in(3, "other/")
"""KEY is created while the replica is cut off."""
REFUSED = "refused"


async def rows(scan):
    return [row async for row in scan]


async def in_snapshot(kv):
    async with kv.snapshot() as then:
        return await then.get(KEY)


async def from_live(kv):
    async with kv.live(prefix=KEY) as copy:
        return len(copy)


async def from_rejection(kv):
    with pytest.raises(ConditionFailed) as rejection:
        await kv.put(KEY, "", if_absent=True)
    return rejection.value.revision


READS = {
    "get": lambda kv, **level: kv.get(KEY, **level),
    "get_record": lambda kv, **level: kv.get_record(KEY, **level),
    "exists": lambda kv, **level: kv.exists(KEY, **level),
    "get_many": lambda kv, **level: kv.get_many([KEY, ELSEWHERE], **level),
    "scan": lambda kv, **level: rows(kv.scan(prefix=KEY, **level)),
    "short scan": lambda kv, **level: rows(kv.scan_keys(prefix=KEY, limit=5, **level)),
}
"""The reads that take a consistency level. Each returns something true if it finds KEY."""
OBSERVATIONS = READS | {
    "count": lambda kv: kv.count(prefix=KEY),
    "ttl": lambda kv: kv.ttl(KEY),
    "consistent scan": lambda kv: rows(kv.scan(prefix=KEY, consistent=True)),
    "snapshot": in_snapshot,
    "live": from_live,
    "rejection": from_rejection,
    "comparison": lambda kv: kv.transaction([Compare.exists(KEY)], [Get(ELSEWHERE)]),
    "get in a transaction": lambda kv: kv.run(lambda txn: txn.get(KEY)),
    "range in a transaction": lambda kv: kv.run(lambda txn: txn.count(prefix=KEY)),
    "write": lambda kv: kv.touch(KEY, 3600),
}
"""The ways in which a client learns that KEY exists."""
GRPC_READS = {"Get": {"key": KEY.encode()}, "GetMany": {"keys": [KEY.encode()]}, "Scan": {}}


class Lag:
    """A cluster in which `node` has missed the creation of KEY."""

    def __init__(self, stage):
        self.stage, self.node = stage, stage.others(stage.leader(0))[0]
        for partition in range(1, 4):
            stage.transfer(partition, stage.leader(0))
        self.outsider = self.program()
        self.isolate(self.outsider)
        self.outsider.run(READS["scan"](self.outsider.kv, consistency=Stale(0), timeout_s=20))
        self.isolate(self.node)
        writer = self.program()
        writer.run(writer.kv.put(KEY, "value", ttl=3600))
        self.written_s, self.index = stage.cluster.now_s, writer.kv.index_of(KEY)

    def program(self):
        program = self.stage.program(timeout_s=2)
        program.run(program.kv.cluster_map(timeout_s=20))
        return program

    def isolate(self, machine):
        """Cuts `machine` off from the nodes that are up to date."""
        for other in self.stage.others(self.node):
            self.stage.cluster.network.cut(machine.name, other.name)
            self.stage.cluster.network.cut(other.name, machine.name)

    async def grpc_read(self, name, **level):
        to_node = SimpleNamespace(choice=lambda _addresses: f"{self.node.name}:7001")
        caller = GrpcCaller(self.outsider.kv, to_node, 0)
        response = await caller.call(name, **GRPC_READS[name], **level)
        return KEY.encode() in response.SerializeToString()


@pytest.fixture
def lag():
    with a_stage() as stage:
        yield Lag(stage)


async def outcomes(reads):
    """Returns the set of what concurrent `reads` say about KEY: True, False or REFUSED."""

    async def outcome(read):
        try:
            return bool(await read)
        except Unavailable, OutcomeUnknown:
            return REFUSED

    return set(await asyncio.gather(*map(outcome, reads)))


def all_reads(program, level):
    return outcomes(read(program.kv, consistency=level) for read in READS.values())


def test_a_session_includes_what_each_kind_of_call_has_seen(lag):
    tasks = {}
    for name, observe in OBSERVATIONS.items():
        program = lag.program()
        assert program.run(observe(program.kv)), name
        lag.isolate(program)
        tasks[name] = program.start(all_reads(program, "session"))
    found = {name: lag.stage.result(task) for name, task in tasks.items()}
    assert found == {name: {REFUSED} for name in OBSERVATIONS}
    assert lag.outsider.run(all_reads(lag.outsider, "session")) == {False}


def test_each_grpc_session_read_needs_its_index(lag):
    def read(name, index):
        floor = {"min_index": index} if name == "Get" else {"min_indexes": {0: index}}
        return lag.grpc_read(name, consistency="CONSISTENCY_SESSION", **floor)

    for index, expected in (1, False), (lag.index, REFUSED):
        assert lag.outsider.run(outcomes(read(name, index) for name in GRPC_READS)) == {expected}


@pytest.mark.parametrize("is_grpc", [False, True], ids=["python", "grpc"])
def test_each_stale_read_keeps_its_bound(lag, is_grpc):
    def read(bound_s):
        if not is_grpc:
            return all_reads(lag.outsider, Stale(bound_s))
        level = {"consistency": "CONSISTENCY_STALE", "max_staleness_ms": int(bound_s * 1000)}
        return outcomes(lag.grpc_read(name, **level) for name in GRPC_READS)

    lag.stage.wait(5)
    assert lag.outsider.run(read(60)) == {False}
    assert lag.outsider.run(read(lag.stage.cluster.now_s - lag.written_s - 0.01)) == {REFUSED}
