"""The procedures of docs/operate/operating.md that change which machines a cluster has."""

import shutil
import signal
import time

from tests.drills.commands import TIMEOUT_S
from tests.drills.procedures.fleet import Fleet, Slip
from tests.drills.procedures.machine import Machine
from tests.support.waiting import block_until


def grow(fleet: Fleet, slip: Slip) -> None:
    name = fleet.new_name()
    if slip is Slip.UNEDITED:
        namesake = fleet.new_machine(fleet.any_member().name)
        namesake.start()
        namesake.wait_for_exit("give it another --node-id")
    machine = fleet.new_machine(name)
    machine.edit_initial_node()  # the name of a removed initial node may be in use again
    with fleet.other_down(slip):
        machine.start()
        if slip is Slip.INTERRUPTED:
            _interrupt(fleet, machine)
        machine.wait_for_log("event=serving")
    fleet.members[name] = machine

    def is_listed() -> bool:
        return name in fleet.start("nodes").wait().out.split()

    block_until(is_listed, f"{name} is listed", within_s=TIMEOUT_S)
    fleet.wait_until_settled()
    assert fleet.status().shape.nodes[name].partitions > 0
    assert "was removed" not in machine.job.output


def _interrupt(fleet: Fleet, machine: Machine) -> None:
    """Kills the node at some moment of its start, and starts it again."""
    time.sleep(fleet.random.uniform(0.0, 3.0))
    machine.kill()
    machine.start()


def _drain_a_node(fleet: Fleet, slip: Slip) -> Machine:
    if len(fleet.members) == 3:
        fleet.require_refusal(f"node drain {fleet.any_member().name}", "Add a node first")
        grow(fleet, Slip.NONE)
    machine = fleet.any_member()
    line = f"node drain {machine.name} --wait"
    if slip is Slip.MISSPELT:
        fleet.require_refusal(f"node drain {machine.name}x --wait", "there is no node")
    if slip is Slip.INTERRUPTED:
        job = fleet.start(line)
        time.sleep(fleet.random.uniform(0.2, 1.5))
        job.stop(signal.SIGINT)
    with fleet.other_down(slip, machine):
        job = fleet.start(line)
        job.has_ended(within_s=3 if slip is Slip.OTHER_DOWN else TIMEOUT_S)
    if job.wait().code != 0:
        assert slip is Slip.OTHER_DOWN, job
        assert "too few" in job.output, job
        fleet.wait_until_healthy()
        job = fleet.run(line)
    if slip is Slip.REPEATED:
        job = fleet.run(line)
    assert "it can be stopped" in job.out
    shape = fleet.status().shape.nodes[machine.name]
    assert (shape.partitions, shape.votes) == (0, False)
    return machine


def drain(fleet: Fleet, slip: Slip) -> None:
    """Drains a node, and takes that back."""
    machine = _drain_a_node(fleet, slip)
    fleet.run(f"node undrain {machine.name}")
    fleet.wait_until_settled()
    assert fleet.status().shape.nodes[machine.name].partitions > 0


def remove(fleet: Fleet, slip: Slip) -> None:
    machine = _drain_a_node(fleet, Slip.NONE)
    name = machine.name
    machine.stop()
    del fleet.members[name]
    if slip is Slip.MISSPELT:
        assert fleet.run(f"node remove {name}x").out.startswith("nothing was changed")
    assert fleet.run(f"node remove {name}").out == f"{name} is removed\n"
    assert name not in fleet.status().shape.nodes
    if slip is Slip.REPEATED:
        assert fleet.run(f"node remove {name}").out.startswith("nothing was changed")
    if slip is Slip.OLD_MACHINE:
        machine.start()
        machine.wait_for_log("joins as a new node")
        fleet.members[name] = machine
    else:
        fleet.removed_names.append(name)


def replace_disk(fleet: Fleet, slip: Slip) -> None:
    machine = fleet.any_member()
    fleet.stop_safely(machine)
    old_disk = machine.folder / "old-disk"
    shutil.rmtree(old_disk, ignore_errors=True)
    machine.data.rename(old_disk)
    with fleet.other_down(slip, machine) as other:
        machine.start()
        if other is not None and len(fleet.members) == 3:
            machine.wait_for_log("waiting for the cluster to assign a replica id")
    if slip is Slip.INTERRUPTED:
        _interrupt(fleet, machine)
    if slip is Slip.OLD_MACHINE:  # the old disk is mounted once more
        fleet.wait_until_healthy()
        fleet.stop_safely(machine)
        shutil.rmtree(machine.data)
        old_disk.rename(machine.data)
        machine.start()
        machine.wait_for_log("it has set its old data aside")


def replace_machine(fleet: Fleet, slip: Slip) -> None:
    old = fleet.any_member()
    new = fleet.new_machine(old.name)
    if slip is Slip.REPEATED:  # before the old one is gone
        new.edit_initial_node()
        new.start()
        new.wait_for_exit("must not displace it")
    fleet.run(f"node ok-to-stop {old.name} --wait")
    old.kill()
    if slip is Slip.UNEDITED and f"{old.name}={old.address}" in new.settings["initial_nodes"]:
        new.start()
        new.wait_for_log("does not lead to this process")
        new.stop()
    new.edit_initial_node()
    new.start()
    fleet.members[old.name] = new
    if slip is Slip.INTERRUPTED:
        _interrupt(fleet, new)
    if slip is Slip.OLD_MACHINE:
        fleet.judge()
        old.start()
        old.wait_for_exit("disable its service")


def change_address(fleet: Fleet, slip: Slip) -> None:
    """Moves a node to a new machine with a copy of its data."""
    old = fleet.any_member()
    new = fleet.new_machine(old.name)
    new.edit_initial_node()
    fleet.stop_safely(old)
    shutil.copytree(old.data, new.data)
    with fleet.other_down(slip, old):
        new.start()
        new.wait_for_log("event=serving")
    fleet.members[old.name] = new
    if slip is Slip.INTERRUPTED:
        _interrupt(fleet, new)
    if slip is Slip.OLD_MACHINE:
        fleet.judge()
        if fleet.random.random() < 0.5:
            fleet.stop_safely(new)
        old.start()
        old.wait_for_exit("disable its service")
        assert not (old.data / "set-aside/log").exists() or (new.data / "set-aside").exists()
        new.start()
