"""Ways in which a cluster leaves machines behind. Each returns those machines, switched off."""

from tests.simulation.careless.site import edit


def replace(site, random):
    """A new machine at another address takes over the name of a dead one."""
    machine = random.choice(site.machines)
    old = site.retire(machine)
    machine.change_address(f"new-{machine.name}:7001")
    edit(machine, rejoin=True)
    machine.start()
    site.until(lambda: machine.running)
    site.heal()
    return [old]


def remove(site, random):
    """A new node joins, and a dead one is removed."""
    machine = random.choice(site.machines)
    added = site.add_machine()
    edit(added, auto_join=False)
    added.start()
    site.heal()
    old = site.retire(machine)
    site.wait(6.0)
    while not site.admin.run(site.admin.kv.reshape("remove-dead", machine.name)):
        site.wait(1.0)
    del site.cluster.machines[machine.name]
    site.heal()
    edit(old, auto_join=False)  # that flag asks the cluster to add a removed node again
    return [old]


def restore_without_them(site, random):
    """Most disks are lost. Their machines found a new cluster that still lists the others."""
    survivors = _lose_majority(site, random)
    for old in survivors:
        del site.cluster.machines[old.settings.node_id]
    for machine in site.machines:
        edit(machine, auto_join=False)  # that flag would wait for all initial nodes
    _restore(site)
    return survivors


def restore_with_successors(site, random):
    """Most disks are lost. In the new cluster, other machines have the names of the survivors."""
    survivors = _lose_majority(site, random)
    for name in (old.settings.node_id for old in survivors):
        site.cluster.machines[name].change_address(f"new-{name}:7001")
    listed = {each.name: each.settings.advertised_address for each in site.machines}
    for machine in site.machines:
        edit(machine, initial_nodes=listed)
    _restore(site)
    site.heal()
    return survivors


ALL = (replace, remove, restore_without_them, restore_with_successors)


def _lose_majority(site, random):
    count = random.randint(1, (len(site.machines) - 1) // 2)
    survivors = [site.retire(each) for each in random.sample(site.machines, count)]
    for machine in site.machines:
        machine.wipe("a disaster")
    site.wait(1.0)  # for the old cluster's messages that are still in flight
    return survivors


def _restore(site):
    site.start()
    site.admin = site.program_at(*site.machines, timeout_s=30)
    site.admin.run(site.admin.kv.put_many({key: key for key in sorted(site.keys)}))
    site.wait(2.0)
