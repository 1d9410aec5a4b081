"""A simulated cluster of 100 nodes replaces a dead node."""

import pytest

from kvstore.cluster.partition.planner_state import SILENT_AFTER_S
from tests.simulation.idle_cluster import VOTERS, idle_cluster
from tests.simulation.stage import Stage

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(900)]

NODES = 100
SETTINGS = {
    "partitions": NODES,
    "replace_after": SILENT_AFTER_S,
    # Slow timers make the simulation cheaper.
    "tick_ms": 250,
    "heartbeat_ms": 500,
    "election_timeout_ms_min": 1500,
    "election_timeout_ms_max": 3000,
}
ITEMS = {b"key/%d" % number: b"value" for number in range(1000)}


def test_a_dead_node_is_replaced_and_only_its_neighbors_notice() -> None:
    with idle_cluster(NODES, **SETTINGS) as idle:
        cluster, program = idle.cluster, Stage(idle.cluster).program()
        program.run(program.kv.put_many(ITEMS))
        before, dead = cluster.map, cluster.machines["n50"]
        assert before is not None
        held = before.partitions_of(dead.replica_id)
        partners = {replica for partition in held for replica in before.replicas_of(partition)}
        assert len(held) == 3

        dead.destroy("the test")
        idle.wait(3.0)
        suspecting = {
            node.replica_id for node in cluster.nodes if node.admission.is_silent(dead.replica_id)
        }
        assert suspecting == {*before.voters, *partners} - {dead.replica_id}

        idle.until(lambda: cluster.map and not cluster.map.partitions_of(dead.replica_id))
        assert cluster.map is not None
        assert all(len(info.settled) == 3 for info in cluster.map.partitions)
        assert program.run(program.kv.get_many(ITEMS)) == ITEMS
        idle.wait(3.0)
        peers = sorted(cost.peers for cost in idle.costs(1.0).values())
        assert peers[-VOTERS:] == [NODES - 1] * VOTERS
        assert peers[-VOTERS - 1] <= VOTERS + 2 * (len(held) + 1)
