"""The table of liveness in the simulator, which has no name lookups."""

from contextlib import suppress

import pytest

from kvstore import KVStoreError
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.proof.simulation import cluster
from kvstore.server.storage.state.sessions import SESSIONS_MAX
from tests.liveness.table import CALLS, HOME, PLACES, TIMEOUT_S, Caller, violations
from tests.simulation.clusters import PARTITIONS
from tests.simulation.stage import a_stage, key_in

AT_HOME = partition_of_hash(key_hash(HOME.encode()), PARTITIONS)
AWAY, STUCK = (AT_HOME + 1) % PARTITIONS, (AT_HOME + 2) % PARTITIONS


def forget_connections(program):
    for channel in program.channels:
        if channel._connection is not None:
            channel._connection._to_server.close()
            channel._connection._to_client.close()


def lose_next_call(program):
    program.holds = lambda _node, request: (
        isinstance(request, kv_pb2.BatchRequest) and not program.held
    )


def share_calls_with_a_stuck_partition(program):
    async def ignored(call):
        with suppress(KVStoreError):
            await call

    program.holds = lambda _node, request: (
        isinstance(request, kv_pb2.BatchRequest) and STUCK in request.partition_ids
    )
    key = key_in(STUCK)
    program.start(ignored(program.kv.get(key)))
    program.start(ignored(program.kv.put(key, "x")))


def inject(stage, place, programs):
    leader = stage.leader(AT_HOME)
    if place == "leader":
        leader.pause()
    elif place in ("disk", "disks"):
        for node in [leader] if place == "disk" else stage.cluster.nodes:
            node.disk_speed.hangs += 1
    elif place == "follower":
        stage.cluster.network.throttle(stage.others(leader)[0].name, 20_000)
    else:
        fault = {
            "connection": forget_connections,
            "proxy": lose_next_call,
            "partition": share_calls_with_a_stuck_partition,
        }[place]
        for program in programs:
            fault(program)


@pytest.mark.parametrize("place", [each for each in PLACES if each != "lookup"])
def test_each_call_ends_within_its_bound(place, monkeypatch):
    monkeypatch.setattr(cluster, "_SESSIONS_MAX", (SESSIONS_MAX,))  # evict no caller
    with a_stage() as stage:
        programs = {call: stage.program(timeout_s=TIMEOUT_S) for call in CALLS}
        for partition in range(PARTITIONS):
            if stage.leader(partition) is not stage.leader(AT_HOME):
                stage.transfer(partition, stage.leader(AT_HOME))
        callers = {call: Caller(each.kv, call, key_in(AWAY)) for call, each in programs.items()}
        for call, program in programs.items():
            program.run(callers[call].prepare())
        inject(stage, place, programs.values())
        tasks = {call: program.start(callers[call].outcome()) for call, program in programs.items()}
        outcomes = {call: stage.result(task) for call, task in tasks.items()}
        assert not violations(place, outcomes)
