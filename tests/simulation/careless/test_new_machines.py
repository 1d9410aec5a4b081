"""New machines and new disks, with the settings of the systemd unit and an operator's slips."""

import pytest

from kvstore import InvalidArgument
from kvstore.proof.simulation.node import SimulatedNode
from tests.simulation.careless.site import Service, a_site, edit, list_of


def start(site, *machines):
    site.start(*machines)
    site.admin = site.program(timeout_s=30)
    site.admin.run(site.admin.kv.put("key", "value"))
    site.wait(2.0)


def add_like_the_others(site, initial_nodes):
    machine = site.add_machine()
    edit(machine, auto_join=True, rejoin=True, initial_nodes=initial_nodes, join=())
    machine.start()
    site.until(lambda: machine.running)
    return machine


def machine_with_the_name_of(site, member):
    """Returns an empty machine on which only `listen` was edited."""
    settings = member.settings.model_copy(update={"listen": "new:7001"})
    machine = SimulatedNode(site.cluster, "new", 0, settings)
    machine.process = Service(site.cluster, machine)
    site.cluster.copies["new"] = machine
    site.cluster.machine_by_address["new:7001"] = "new"
    return machine


def test_a_new_machine_with_the_name_of_a_running_node_exits():
    with a_site(auto_join=True, partitions=1) as site:
        start(site)
        new = machine_with_the_name_of(site, site.machines[0])
        new.start()
        site.until(lambda: new.process.advice)
        assert "give it another --node-id" in new.process.advice


def test_a_new_machine_never_takes_a_name_whose_address_leads_elsewhere():
    with a_site(auto_join=True, partitions=1) as site:
        start(site)
        n1 = site.machines[0]
        replica, new = n1.replica_id, machine_with_the_name_of(site, n1)
        n1.kill()
        new.start()
        site.wait(20.0)
        assert any("does not lead to this process" in line.get("why", "") for line in site.log)
        n1.start()
        site.until(lambda: new.process.advice)
        site.heal()
        assert n1.replica_id == replica


@pytest.mark.parametrize("auto_join", [True, False])
def test_a_new_disk_finds_its_cluster_after_the_initial_nodes_are_retired(auto_join):
    with a_site(nodes=1, auto_join=True, partitions=1) as site:
        start(site)
        [first] = site.machines
        *_, last = later = [add_like_the_others(site, list_of(first)) for _ in range(3)]
        site.admin = site.program_at(*later, timeout_s=30)
        site.admin.run(site.admin.kv.reshape("drain", first.name))
        while not site.admin.run(_try_to_remove(site.admin.kv, first.name)):
            site.wait(1.0)
        first.kill()
        del site.cluster.machines[first.name], site.cluster.machine_by_address["n1:7001"]
        site.heal()
        assert not any("removed" in line["event"] for line in site.log if "replica" not in line)

        last.wipe("a new disk")
        if not auto_join:
            edit(last, auto_join=False, initial_nodes={}, join=(first.original_address,))
        last.start()
        site.until(lambda: last.running)
        site.heal()


async def _try_to_remove(kv, name):
    try:
        return await kv.reshape("remove", name)
    except InvalidArgument:  # it still holds partitions
        return False


def test_an_initial_node_that_never_started_is_replaced_at_another_address():
    with a_site(partitions=1) as site:
        *others, n3 = site.machines
        start(site, *others)
        n3.change_address("elsewhere:7001")
        edit(n3, rejoin=True)
        n3.start()
        site.until(lambda: n3.running or n3.process.advice)
        assert not n3.process.advice
        site.heal()
        assert n3.host.meta.map.node("n3").address == "elsewhere:7001"


def test_the_removal_of_a_misspelt_name_is_refused():
    with a_site(partitions=1) as site:
        start(site)
        with pytest.raises(InvalidArgument, match="there is no node n33 in this cluster"):
            site.admin.run(site.admin.kv.reshape("remove-dead", "n33"))


def test_a_plain_removal_succeeds_if_the_cluster_lacks_the_node():
    with a_site(partitions=1) as site:
        start(site)
        assert site.admin.run(site.admin.kv.reshape("remove", "n33"))


def test_machines_with_rejoin_create_no_cluster_after_all_disks_are_lost():
    with a_site(auto_join=True, partitions=1) as site:
        start(site)
        for machine in site.machines:
            machine.wipe("a new disk")
            edit(machine, rejoin=True)
            machine.start()
        site.wait(15.0)
        assert not any(machine.running for machine in site.machines)
