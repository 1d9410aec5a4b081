"""Checks that a node exits, steps down or leaves a read waiting only if a fault explains it."""

import errno
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvstore.cluster.ids import META_GROUP, GroupId, replica_of
from kvstore.cluster.raft.messages import AppendResponse, TimeoutNow, VoteResponse
from kvstore.cluster.raft.quorum import is_majority
from kvstore.errors import CorruptionError, KVStoreError, Quarantined, ResourceExhausted
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.cluster_machines import ClusterMachines
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.engine import SilentDamage, SimulatedEngine
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.machine import MachineState
from kvstore.proof.simulation.runtime.network import DELAY_S_MAX
from kvstore.server.commitlog.commit_log import CommitLogFailed
from kvstore.server.node.node import Node
from kvstore.system.environment import GroupMessage

_FAULT_GRACE_TIMEOUTS: Final = 2.0
"""How long a fault may still cause a leader to step down, in maximum election timeouts."""
_READ_TICKS_MAX: Final = 3
"""How many ticks waiting reads may take to notice that the engine has caught up."""


class StepDownChecker:
    """Checks that leaders do not step down needlessly, which costs the group an election timeout.

    A running leader may step down if it transferred leadership, if a fault recently hit a voter or
    a link to a voter, or if it cannot reach a majority whose disks respond.
    """

    def __init__(self, cluster: ClusterMachines) -> None:
        self._cluster = cluster
        self._transferred_ns: dict[GroupId, int] = {}
        """When a voter was last told to campaign."""
        late_message_s = DELAY_S_MAX if cluster.config.has_noisy_network else 0.0
        self._late_message_ns = int(late_message_s * NS_PER_S)
        """How late the messages of a dead process may arrive.

        Until then, peers may believe that it is still running, and refuse its successor.
        """

    def on_send(self, messages: Sequence[GroupMessage]) -> None:
        """Records leadership transfers among the messages that a node sends."""
        for group, message in messages:
            if type(message) is TimeoutNow:
                self._transferred_ns[group] = self._cluster.kernel.now_ns

    def on_step_down(self, node: SimulatedNode, group: GroupId) -> None:
        """Raises Violation if `node` had no reason to step down as the leader of `group`."""
        if not self._may_be_network_noise(group) and self._is_needless(node, group):
            raise Violation(
                "leaders stay",
                f"{node.name} stepped down as leader of group {group}, although it is connected to"
                " a majority with responsive disks",
            )

    def _may_be_network_noise(self, group: GroupId) -> bool:
        """Returns whether late or duplicate messages could explain an election in `group`.

        The leader of an idle group stops sending heartbeats. If such a message wakes a
        follower, the follower hears nothing from its leader and may start an election.
        """
        shape = self._cluster.config
        is_busy = shape.load.is_open_loop and self._cluster.now_s < shape.fault_phase_s
        return shape.has_noisy_network and (group == META_GROUP or not is_busy)

    def _is_needless(self, leader: SimulatedNode, group: GroupId) -> bool:
        """Returns whether `leader` had a healthy majority, and no recent fault or transfer."""
        cluster = self._cluster
        grace_s = _FAULT_GRACE_TIMEOUTS * cluster.config.election_timeout_s
        since_ns = cluster.kernel.now_ns - int(grace_s * NS_PER_S)
        replica = leader.host.replicas[group]
        configuration = replica.core.configuration
        if since_ns <= self._transferred_ns.get(group, 0):
            return False
        if replica.me not in configuration.voters or configuration.outgoing:
            return False
        nodes = {node.replica_id: node for node in cluster.machines.values()}
        voter_ids = [replica_of(voter) for voter in configuration.voters]
        voters = [nodes[voter] for voter in voter_ids if voter in nodes]
        links = [
            cluster.network.link(*direction)
            for voter in voters
            if voter is not leader
            for direction in ((leader.name, voter.name), (voter.name, leader.name))
        ]
        if max(voter.changed_ns for voter in voters) >= since_ns - self._late_message_ns:
            return False
        if max((link.changed_ns for link in links), default=0) >= since_ns:
            return False
        supporters = {
            voter.replica_id for voter in voters if self._supports(voter, leader, since_ns)
        }
        return leader.replica_id in supporters and is_majority(
            configuration, lambda voter: replica_of(voter) in supporters
        )

    def _supports(self, voter: SimulatedNode, leader: SimulatedNode, since_ns: int) -> bool:
        """Returns whether `voter` runs, reaches the leader, and has a responsive disk."""
        network = self._cluster.network
        return (
            voter.is_up
            and voter.state is MachineState.RUNNING
            and network.link(voter.name, leader.name).is_healthy
            and network.link(leader.name, voter.name).is_healthy
            and not voter.has_disk_stalled_since(since_ns)
        )


def is_out_of_space(problem: BaseException | None) -> bool:
    """Returns whether `problem` was caused by a completely full disk.

    The node then cannot record anything, not even that its data is corrupt, and is restarted later.
    """
    while problem is not None:
        if isinstance(problem, OSError) and problem.errno == errno.ENOSPC:
            return True
        if isinstance(problem, ResourceExhausted):
            return True
        problem = problem.__cause__
    return False


def is_scrub_report_of(damage: SilentDamage | None, problem: BaseException) -> bool:
    """Returns whether `problem` reports that a scrub found the injected `damage`."""
    return damage is not None and isinstance(problem, Quarantined) and problem.group == damage.group


def may_stop(node: SimulatedNode, problem: BaseException) -> bool:
    """Returns whether `node` may exit with `problem`: its disk fails or its data is damaged."""
    if isinstance(problem, CorruptionError):
        return node.has_bit_rot or node.is_outdated_copy or is_scrub_report_of(node.damage, problem)
    fails = isinstance(problem, CommitLogFailed | KVStoreError | OSError)
    return fails and (node.may_fail or is_out_of_space(problem))


def check_not_refused(machine: SimulatedNode, node: Node) -> None:
    """Raises Violation if `node` has left its groups, although no machine has lost data."""
    if node.is_outdated and not (machine.was_rolled_back or machine.has_bit_rot):
        raise Violation("current data are accepted", f"{machine.name} is refused as outdated")
    if node.is_left_behind and not machine.may_be_left_behind:
        raise Violation("current data are accepted", f"{machine.name} is left behind")


def check_takes_no_part(copy: SimulatedNode, messages: Sequence[GroupMessage]) -> None:
    """Raises Violation if the outdated `copy` responds to a candidate or a leader in `messages`."""
    for group, message in messages:
        if isinstance(message, VoteResponse | AppendResponse):
            raise Violation(
                "an outdated copy takes no part", f"{copy.name} sends {message} in group {group}"
            )


def schedule_read_check(node: SimulatedNode, engine: SimulatedEngine) -> None:
    """Checks that the reads that waited for a stalled engine are served soon after it recovers."""
    refusals = engine.refusals
    delay_s = _READ_TICKS_MAX * node.settings.tick_ms / 1000 / node.clock_rate
    node.kernel.schedule_after(
        delay_s, partial(_check_reads, node, engine, refusals, node.changed_ns)
    )


def _check_reads(
    node: SimulatedNode, engine: SimulatedEngine, refusals: int, changed_ns: int
) -> None:
    """Fails the run if `node` has not served its waiting reads after a write stall.

    Only reads that are ready to be served count. The check is skipped if another fault has
    hit the node in the meantime.
    """
    if node.changed_ns != changed_ns or engine.refusals != refusals or not node.is_up:
        return  # Another fault has hit the node since.
    if node.host.is_stopped:
        return
    for group, replica in node.host.replicas.items():
        if replica.has_ready_reads:
            node.kernel.fail(
                Violation(
                    "reads are served",
                    f"{node.name} has caught up after a write stall, but does not serve the reads"
                    f" of group {group} that waited for it",
                )
            )
