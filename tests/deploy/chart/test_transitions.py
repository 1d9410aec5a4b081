"""The documented changes of a release work while it serves. Its pods are local processes."""

import json

import pytest

from tests.deploy.chart import stories
from tests.deploy.chart.rendering import CommandFailed, needs_helm
from tests.deploy.chart.shell import DEPLOYING, commands_under
from tests.support.linux import needs_loopback_range
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900), needs_helm, needs_loopback_range]


def nodes_of(operator):
    return list(operator.release.workloads.pods["kvstore"])


def copies_by_node(operator):
    nodes = json.loads(operator.kvstore("nodes", "--output=json"))["nodes"]
    return {node["node"]: node["partitions"] for node in nodes}


def test_a_release_that_has_lost_all_volumes_comes_back_from_its_backup(operator):
    stories.lose_all_volumes_and_restore(operator)


def test_a_release_without_logins_is_restored_after_a_write_to_the_empty_cluster(operator):
    # A gateway takes a minute to follow a new cluster, so only tests/kubernetes uses one.
    stories.restore_after_a_program_has_written_to_the_empty_cluster(operator, gateways=())


def test_nodes_and_copies_come_and_go_by_the_commands_of_the_notes(operator):
    operator.install({"redis.enabled": True})
    operator.write(gateways=("redis",))
    founders = nodes_of(operator)

    notes = operator.upgrade({"replicaCount": 4, "replicationFactor": 4})
    operator.follow_warning(notes, "4 copies")
    block_until(lambda: list(copies_by_node(operator).values()) == [4] * 4, "there are 4 copies")
    with pytest.raises(CommandFailed, match="configure --replicas"):
        operator.upgrade({"replicaCount": 3})
    operator.follow_warning(
        operator.upgrade({"replicaCount": 4, "replicationFactor": 3}), "3 copies"
    )
    assert "WARNING" not in operator.upgrade({"replicaCount": 3})
    assert copies_by_node(operator) == {f"kvstore-{number}": 4 for number in range(3)}

    operator.upgrade({"replicaCount": 4})  # with the volume of the removed node
    operator.shell("helm rollback kvstore --wait")
    assert len(copies_by_node(operator)) == 3
    assert nodes_of(operator) == founders
    operator.check_writes()


def test_a_release_keeps_its_data_through_settings_lost_volumes_and_a_new_installation(operator):
    operator.install({"jobs.checkSettings": True})
    operator.write()
    before = nodes_of(operator)
    with pytest.raises(CommandFailed, match=r"kvstore-check has failed(?s:.*)log-level"):
        operator.upgrade({"settings.log_level": "loud"})
    assert nodes_of(operator) == before

    changes = {"settings": {"log_json": True, "value_bytes_max": "2Mi"}, "image.tag": "next"}
    operator.follow_warning(operator.upgrade(changes), "value_bytes_max")
    assert json.loads(operator.kvstore("configure", "--output=json"))["value_bytes_max"] == 2 << 20
    assert [pod.log()[0] for pod in nodes_of(operator)] == ["{"] * 3
    operator.shell("helm rollback kvstore --wait")
    assert "{" not in [pod.log()[0] for pod in nodes_of(operator)]

    operator.shell(commands_under(DEPLOYING, "A lost volume")[0])
    operator.shell("kubectl wait pod/kvstore-1 --for condition=Ready")
    assert "in_place_of=" in nodes_of(operator)[1].log()
    operator.stop_writing()

    operator.shell("helm uninstall kvstore --wait")
    with pytest.raises(CommandFailed, match="founders=3"):
        operator.install({"founders": 1})
    operator.install({"founders": 3})
    operator.write()
    stories.lose_a_majority_and_recover(operator)


def test_gateways_backups_and_the_mirror_come_and_go_beside_running_nodes(new_operator):
    operator, standby = new_operator(), new_operator()
    for each in (operator, standby):
        each.install({"replicaCount": 1, "founders": 1})
    operator.write()
    nodes = nodes_of(operator) + nodes_of(standby)
    source = {"endpoints": f"{nodes[0].ip}:7001"}

    for _ in range(2):  # the second time, the backup and the mirror continue
        operator.upgrade(stories.SERVICES)
        standby.upgrade({"mirror": {"enabled": True, "readOnly": True, "source": source}})
        operator.write(gateways=stories.GATEWAYS)
        operator.await_backup()
        operator.back_up_now()
        standby.ledger = set(operator.ledger)
        block_until(lambda: not standby.lost_keys(), "the standby has all writes")

        operator.write()
        operator.upgrade({path: False for path in stories.SERVICES if path.endswith(".enabled")})
        notes = standby.upgrade({"mirror.enabled": False})
        operator.check_writes()

    with pytest.raises(CommandFailed, match="read-only"):
        standby.kvstore("put", "city", "Bremen")
    assert "Only\n`kvstore promote` lets the standby accept writes" in notes
    standby.kvstore("promote")
    standby.kvstore("put", "city", "Bremen")
    assert nodes_of(operator) + nodes_of(standby) == nodes
