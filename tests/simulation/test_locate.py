"""`locate` names the leader, although the nodes without a replica do not know it."""

from tests.simulation.clusters import PARTITIONS
from tests.simulation.stage import a_stage, key_in, replica_of


def test_new_and_old_clients_locate_the_current_leader_among_five_nodes():
    with a_stage(nodes=5) as stage:
        old = stage.program()
        for partition in [*range(PARTITIONS)] * 3:
            followers = stage.others(stage.leader(partition))
            leader = next(node for node in followers if replica_of(node, partition))
            stage.transfer(partition, leader)
            stage.wait(0.1)
            for user in (stage.program(), old):
                before = stage.leader(partition).name  # the cluster soon moves its leaders back
                located = user.run(user.kv.locate(key_in(partition))).leader
                assert located in (before, stage.leader(partition).name)
