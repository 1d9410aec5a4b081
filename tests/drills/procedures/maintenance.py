"""The procedures of the manual that restart or reconfigure the nodes of a cluster."""

import json
import shutil
import signal
import ssl
import time

from kvstore.cluster.errors import OUTDATED_COPY
from tests.drills.commands import TIMEOUT_S
from tests.drills.procedures.fleet import Fleet, Slip
from tests.drills.procedures.machine import Machine
from tests.support.waiting import block_until


def restart(fleet: Fleet, slip: Slip) -> None:
    machine = fleet.any_member()
    if slip is Slip.MISSPELT:
        fleet.require_refusal(f"node ok-to-stop {machine.name}x --wait", f"{machine.name}x")
    if slip is Slip.OLD_MACHINE:
        _restart_on_a_snapshot(fleet, machine)
    else:
        _restart(fleet, machine, slip)


def _restart(fleet: Fleet, machine: Machine, slip: Slip) -> None:
    with fleet.other_down(slip, machine) as other:
        if other is not None:
            _check_answer_to_stop(fleet, machine, other)
    fleet.stop_safely(machine)
    machine.start()
    if slip is Slip.INTERRUPTED:
        time.sleep(fleet.random.uniform(0.0, 1.5))
        machine.kill()
        machine.start()
    machine.wait_for_log("event=serving")
    if slip is Slip.REPEATED:
        second = machine.launch().wait()
        assert second.code in (2, 3), second
        assert "in use" in second.output, second


def _check_answer_to_stop(fleet: Fleet, machine: Machine, down: Machine) -> None:
    """Requires a no from `ok-to-stop` if a partition would lose its majority."""
    answer = fleet.start(f"node ok-to-stop {machine.name}").wait()
    gone = {machine.name, down.name}
    if any(gone <= set(partition.replicas) for partition in fleet.status().partitions):
        assert answer.code == 1, answer


def _restart_on_a_snapshot(fleet: Fleet, machine: Machine) -> None:
    """Puts the node's volume back to an earlier state."""
    fleet.wait_until_settled()
    snapshot = machine.folder / "snapshot"
    fleet.stop_safely(machine)
    shutil.copytree(machine.data, snapshot)
    machine.start()
    fleet.judge()
    fleet.writer.wait_for_writes(10)
    fleet.stop_safely(machine)
    shutil.rmtree(machine.data)
    snapshot.rename(machine.data)
    machine.start()
    machine.wait_for_log("a new incarnation begins")
    assert OUTDATED_COPY in machine.job.output


def change_settings(fleet: Fleet, slip: Slip) -> None:
    """Changes a setting of one node, and one of the whole cluster."""
    machine, weight = fleet.any_member(), fleet.random.randint(1, 2)
    if slip is Slip.MISSPELT:
        fleet.stop_safely(machine)
        machine.settings["wieght"] = weight
        machine.start()
        machine.wait_for_exit("weight")
        del machine.settings["wieght"]
        machine.start()
    machine.settings["weight"] = weight
    _restart(fleet, machine, slip)

    def has_weight() -> bool:
        return fleet.status().shape.nodes[machine.name].weight == weight

    block_until(has_weight, "the map has the weight", within_s=TIMEOUT_S)
    limit = json.loads(fleet.run("configure --output json").out)["value_bytes_max"] + 1024
    for _ in range(2 if slip is Slip.REPEATED else 1):
        fleet.run(f"configure --value-bytes-max {limit}")
    assert json.loads(fleet.run("configure --output json").out)["value_bytes_max"] == limit


def renew_certificates(fleet: Fleet, slip: Slip) -> None:
    if slip is Slip.MISSPELT:  # a node gets the files of another one
        machine = fleet.any_member()
        machine.install_certificate(fleet.certs, fleet.any_member(machine).name)
        machine.job.send(signal.SIGHUP)
        block_until(lambda: _warnings(fleet, machine), "the status warns", within_s=TIMEOUT_S)
        fleet.writer.wait_for_writes()
    for machine in fleet.members.values():
        for _ in range(2 if slip is Slip.REPEATED else 1):
            fleet.certify(machine)
        if slip is Slip.OTHER_DOWN:
            _restart(fleet, machine, slip)
            slip = Slip.NONE
    for machine in fleet.members.values():
        block_until(lambda m=machine: _has_new_certificate(m), "it is used", within_s=TIMEOUT_S)
        block_until(lambda m=machine: not _warnings(fleet, m), "no warning", within_s=TIMEOUT_S)


def _warnings(fleet: Fleet, machine: Machine) -> list[str]:
    (node,) = (each for each in fleet.status().nodes if each.node_id == machine.name)
    return [each for each in node.warnings or () if "certificate" in each]


def _has_new_certificate(machine: Machine) -> bool:
    host, port = machine.address.split(":")
    served = ssl.get_server_certificate((host, int(port)), timeout=TIMEOUT_S)
    return served.strip() in (machine.folder / "node.pem").read_text()


def install_release(fleet: Fleet, slip: Slip, python: str, *, left_out: int = 0) -> None:
    """Upgrades or downgrades one node at a time to the release of `python`, without a rebuild.

    The first `left_out` nodes keep their release, so that the feature level does not rise.
    """
    before = {node.node_id: node.replica for node in fleet.status().nodes}
    fleet.python, unlucky = python, fleet.any_member()
    for machine in [*fleet.members.values()][left_out:]:
        machine.python = python
        _restart(fleet, machine, slip if machine is unlucky else Slip.NONE)
        fleet.writer.wait_for_writes()
    fleet.wait_until_healthy()
    nodes = fleet.status().nodes
    assert {node.node_id: node.replica for node in nodes} == before
    assert len({node.version for node in nodes}) == 1 + bool(left_out)
