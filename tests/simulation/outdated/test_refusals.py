"""An outdated copy of a node's data takes no part, so that no acknowledged write is lost."""

import re

import pytest

from kvstore import Stale, Unavailable
from kvstore.client.admin.health import node_state
from kvstore.server.node.outdated.files import read_outdated
from tests.docs.console import ROOT
from tests.simulation.careless.site import a_site, edit
from tests.simulation.outdated.volumes import (
    get,
    has_kept_its_data,
    is_outdated,
    move,
    put,
    recover_from_rollback,
    roll_back,
    snapshot,
    start_with_old_value,
    status_text,
)
from tests.simulation.seeds import check_runs_until_one_has, has_three_replicas


def write_without(site, *stale):
    """Writes the new value while the `stale` nodes are down."""
    for machine in stale:
        machine.kill()
    put(site, "new")


def test_the_old_machine_of_a_moved_node_exits_and_keeps_its_data():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        moved = site.machines[1]
        old, replica = move(site, moved), moved.replica_id
        old.start()
        site.until(lambda: old.process.advice)
        assert "node n2 is already running at new-n2:7001" in old.process.advice
        assert has_kept_its_data(old)
        assert (moved.running.me, get(site)) == (replica, "old")
        moved.kill()
        site.wait(3.0)
        assert "outdated" not in status_text(site)


def test_the_old_machine_exits_even_while_the_newer_one_is_down():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        moved = site.machines[1]
        old = move(site, moved)
        moved.kill()
        old.start()
        site.until(lambda: old.process.advice)
        assert "the cluster knows node n2 at new-n2:7001" in old.process.advice
        assert has_kept_its_data(old)
        moved.start()
        site.heal()
        assert has_kept_its_data(moved)


def test_the_status_names_an_old_machine_that_waits_for_leaders():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        n1, n2, n3 = site.machines
        old = move(site, n2)
        write_without(site, n3)
        n2.kill()
        site.wait(2.0)
        old.start()
        site.wait(5.0)
        assert is_outdated(old)
        assert "n1: node n2 runs on an outdated copy of its data" in status_text(site)
        assert n1.running


def test_a_copy_logs_the_line_that_the_manual_shows():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        n2 = site.machines[1]
        volume = snapshot(n2)
        put(site, "new")
        roll_back(n2, volume)
        n2.start()
        site.until(lambda: is_outdated(n2))
        logged = next(line for line in site.log if line["log_level"] == "critical")
    page = (ROOT / "docs/operate/operating.md").read_text()
    reason = re.search(f'level=critical event="{logged["event"]}" reason="(.*)"', page)[1]
    assert re.fullmatch(re.escape(reason).replace("…", ".*"), logged["reason"])


def test_a_rolled_back_volume_is_rebuilt():
    with a_site(partitions=2) as site:
        start_with_old_value(site)
        n2 = site.machines[1]
        volume, replica = snapshot(n2), n2.replica_id
        put(site, "new")
        roll_back(n2, volume)
        n2.start()
        site.until(lambda: n2.replica_id != replica)
        site.heal()
        assert n2.files.exists("/data/set-aside/log")
        assert get(site) == "new"


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_rolled_back_node_elects_no_stale_node_even_after_its_own_restart(nodes):
    with a_site(nodes=nodes, replicas=nodes, partitions=1) as site:
        start_with_old_value(site)
        copy, *others = site.machines
        witnesses, stale = others[: nodes // 2], others[nodes // 2 :]
        volume = snapshot(copy)
        write_without(site, *stale)
        for witness in witnesses:
            witness.crash()
        roll_back(copy, volume)
        site.start(copy, witnesses[0])
        site.until(lambda: is_outdated(copy))
        witnesses[0].crash()
        copy.crash()
        site.start(copy, *stale)
        assert get(site, timeout_s=8) is None
        assert "Start any node that is down" in status_text(site)
        command = site.program(timeout_s=30)  # a running client may know a newer map
        status = command.run(command.kv.status())
        assert node_state(status, status.nodes[0]) == "outdated"
        assert not status.badly_linked_nodes
        assert has_kept_its_data(copy)

        site.start(*witnesses)
        assert get(site) == "new"
        site.heal()


def test_a_copy_that_only_receives_from_its_witness_leaves_its_groups():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        n1, n2, n3 = site.machines
        volume = snapshot(n2)
        write_without(site, n3)
        site.cluster.network.cut(n2.name, n1.name)
        roll_back(n2, volume)
        n2.start()
        site.until(lambda: is_outdated(n2))
        n1.kill()
        program = site.program_at(n2, timeout_s=2)
        with pytest.raises(Unavailable, match="outdated copy"):
            program.run(program.kv.get("key", consistency=Stale(3600)))


def test_a_paused_node_whose_copy_has_taken_over_gives_way_when_it_resumes():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        n2 = site.machines[1]
        n2.pause()
        site.wait(3.0)
        copy = site.cluster.copy_node(n2, is_clone=False)
        copy.start()
        site.until(lambda: any(line["event"].endswith("address than before") for line in site.log))
        put(site, "new")
        copy.kill()
        n2.was_rolled_back = True
        n2.resume()
        site.until(lambda: is_outdated(n2))
        assert get(site) == "new"


def test_a_copy_keeps_its_data_while_any_of_its_own_groups_lacks_a_leader():
    with a_site(nodes=5, partitions=4) as site:
        start_with_old_value(site)
        cluster_map, by_replica = site.machines[0].host.meta.map, {}
        for machine in site.machines:
            by_replica[machine.replica_id] = machine
        copy, neighbor = (by_replica[each] for each in cluster_map.partitions[0].replicas[:2])
        volume = snapshot(copy)
        site.admin.run(site.admin.kv.put_many({f"key-{number}": "" for number in range(16)}))
        put(site, "new")
        neighbor.kill()
        roll_back(copy, volume)
        copy.start()
        site.wait(10.0)
        assert is_outdated(copy)
        assert has_kept_its_data(copy)
        neighbor.start()
        site.until(lambda: copy.files.exists("/data/set-aside"))


def test_a_copy_from_before_a_recovery_is_outdated_although_its_log_is_longer():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        n1, n2, n3 = site.machines
        for _ in range(30):
            site.admin.run(site.admin.kv.put("key", "old"))
        volume = snapshot(n2)
        recover_from_rollback(site)
        write_without(site, n3)
        assert n2.commit_log.synced_batch < 30
        roll_back(n2, volume)
        n2.start()
        site.until(lambda: is_outdated(n2))
        assert not is_outdated(n1)


def test_a_copy_on_a_full_disk_is_marked_once_there_is_room():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        _, n2, n3 = site.machines
        volume = snapshot(n2)
        write_without(site, n3)
        roll_back(n2, volume)
        n2.start()
        site.until(lambda: n2.running)
        n2.files.capacity_bytes = n2.files.used_bytes
        site.until(lambda: is_outdated(n2))
        assert not read_outdated(n2.files, "/data/log")
        n2.files.capacity_bytes = None
        site.until(lambda: read_outdated(n2.files, "/data/log"))


def test_a_copy_exits_if_its_node_is_removed_while_it_waits():
    with a_site(nodes=4, partitions=1, replicas=3) as site:
        start_with_old_value(site)
        copy, *others = site.machines
        volume = snapshot(copy)
        site.admin.run(site.admin.kv.gather_leaders(others[0].name))
        put(site, "new")
        for machine in others[1:]:
            machine.kill()
        roll_back(copy, volume)
        copy.start()
        site.until(lambda: is_outdated(copy))
        copy.pause()
        site.start(*others)
        while not site.admin.run(site.admin.kv.reshape("remove-dead", copy.name)):
            site.wait(1.0)
        copy.resume()
        site.until(lambda: copy.process.advice)
        assert "has replaced replica" in copy.process.advice


def test_the_survivors_recover_if_the_only_other_witness_is_lost():
    with a_site(partitions=1) as site:
        start_with_old_value(site)
        _, n2, n3 = site.machines
        volume = snapshot(n2)
        write_without(site, n3)
        roll_back(n2, volume)
        edit(n2, auto_join=True)
        n2.start()
        site.until(lambda: is_outdated(n2))
        assert "`kvstore recover --rolled-back`" in status_text(site)
        recover_from_rollback(site, lost=["n3"])
        assert get(site) == "new"
        assert not is_outdated(n2)


@pytest.mark.parametrize("kind", ["rolled-back disk", "old machine"])
def test_a_run_with_an_outdated_copy_violates_no_invariant(kind):
    check_runs_until_one_has(kind, has_three_replicas, busy=False)
