"""The ways in which machines that were declared lost return after a recovery.

Each function leaves the lost nodes either destroyed, or members of the recovered cluster.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kvstore.cluster.errors import RECOVERED_TWICE
from kvstore.errors import OutcomeUnknown, Unavailable
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.recovery.driver import ClusterDriver

_SETTLE_S: Final = 8.0
"""Enough time for nodes to start, to find each other and to elect leaders."""


def return_with_old_data(driver: ClusterDriver, lost: Sequence[SimulatedNode]) -> None:
    """Starts the lost nodes, which the recovered cluster must refuse."""
    for node in lost:
        node.start()
    driver.wait_until("lost nodes are refused", lambda: all(node.refusals for node in lost))
    for node in lost:
        node.destroy("removed")


def return_empty(driver: ClusterDriver, lost: Sequence[SimulatedNode]) -> None:
    """Starts the lost nodes with --auto-join on empty disks. They must join, even if they are all
    of the initial nodes."""
    for node in lost:
        node.wipe("replaced disk")
    driver.use_auto_join(lost)
    for node in lost:
        node.start()
    driver.wait_until("emptied nodes start", lambda: all(node.is_up for node in lost))
    driver.wait_until("they get a map", lambda: all(node.host.meta.map for node in lost))
    for node in lost:
        if not (node.host.meta.map and node.host.meta.map.recovery_index):
            raise Violation("there is one cluster", f"{node.name} has founded another")


def return_before_the_survivors(driver: ClusterDriver, lost: Sequence[SimulatedNode]) -> None:
    """After a power cut, starts the lost nodes first, then a node with --auto-join that has joined
    since the recovery, and the survivors last. The new node must keep its data."""
    survivors = driver.cluster.up_nodes
    newcomer = driver.cluster.add_node()
    newcomer.start()
    driver.wait_until("a node joins", lambda: newcomer.is_up and bool(newcomer.host.meta.map))
    driver.pass_time(_SETTLE_S)
    replica = newcomer.replica_id
    for node in (*survivors, newcomer):
        node.crash()
    driver.use_auto_join([newcomer])
    for some in (lost, [newcomer]):
        for node in some:
            node.start()
        driver.pass_time(_SETTLE_S)
    if newcomer.replica_id != replica:
        raise Violation("data outlive older maps", f"{newcomer.name} has joined the lost nodes")
    for node in survivors:
        node.start()
    return_with_old_data(driver, lost)


def return_recovered(driver: ClusterDriver, lost: Sequence[SimulatedNode]) -> None:
    """Recovers the lost nodes as a second cluster, and reconnects the two. No client may use them
    as one."""
    cluster, names = driver.cluster, [node.name for node in lost]
    first = [node.name for node in cluster.up_nodes]
    plans, first_map = len(driver.plans), cluster.map
    heal = driver.split(first, [*names, driver.operator.name])
    for node in lost:
        node.start()
    others = [name for name in cluster.config.settings if name not in names]
    driver.recover(others, is_rolled_back=True, via=names)
    heal()
    driver.pass_time(_SETTLE_S)
    for via in (first, names, [*first, *names]):
        _check_split_is_reported(driver, via)
    for node in lost:
        node.destroy("removed")
    del driver.plans[plans:]
    cluster.map = first_map
    driver.pass_time(_SETTLE_S)


def _check_split_is_reported(driver: ClusterDriver, via: Sequence[str]) -> None:
    client = driver.open_client(via=via)
    # The outcome is unknown if the deadline passes before the last attempt has been refused.
    with suppress(Unavailable, OutcomeUnknown):
        driver.run_in_app(lambda: client.put(b"split", b""))
        raise Violation("a split is noticed", f"{', '.join(via)} acknowledged a write")
    try:
        report = driver.run_in_app(client.status).split
    except Unavailable as problem:
        report = str(problem)
    driver.run_in_app(client.aclose)
    if RECOVERED_TWICE not in (report or ""):
        raise Violation("a split is noticed", f"the status of {', '.join(via)} says: {report}")
