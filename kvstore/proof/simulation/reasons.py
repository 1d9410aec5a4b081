"""A node needs a reason to stop itself, to lead no more, or to leave a read unanswered."""

from __future__ import annotations

import errno
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from kvstore.cluster.ids import META_GROUP, GroupId, partition_of, replica_of
from kvstore.cluster.raft.messages import TimeoutNow
from kvstore.cluster.raft.quorum import is_majority
from kvstore.commitlog.commit_log import CommitLogFailed
from kvstore.errors import CorruptionError, KVStoreError, ResourceExhausted
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.engine import SilentDamage
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.machine import State
from kvstore.proof.simulation.runtime.network import DELAY_S_MAX
from kvstore.system.environment import GroupMessage

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import Cluster
    from kvstore.proof.simulation.node import SimulatedNode
    from kvstore.proof.simulation.runtime.engine import SimulatedEngine

_AFTERMATH_TIMEOUTS: Final = 2.0
"""Of elections, the longest: so long a leader may fall for what happened."""
_TICKS: Final = 3
"""After the engine has caught up: so long reads may take to notice."""


class Leadership:
    """Leaders stay where nothing speaks against them: a change costs the group an election timeout.

    A leader whose life goes on has a reason to lead no more where it handed its group over, where
    something has just happened to a voter or to a link between it and a voter, and where no
    majority is connected to it with disks that answer. Each other fall is needless.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._handed_over_ns: dict[GroupId, int] = {}
        """When a voter was last told to campaign."""
        echo_s = DELAY_S_MAX if cluster.shape.has_noisy_network else 0.0
        self._echo_ns = int(echo_s * NS_PER_S)
        """How late rounds of a life that has ended may arrive. Until then peers may take it for
        being at work, and refuse the next life."""

    def on_send(self, messages: Sequence[GroupMessage]) -> None:
        """A node sends."""
        for group, message in messages:
            if type(message) is TimeoutNow:
                self._handed_over_ns[group] = self._cluster.kernel.now_ns

    def on_fall(self, node: SimulatedNode, group: GroupId) -> None:
        """`node` has led `group` until now. Raises Violation where it had no reason to stop."""
        if not self._may_be_chance(group) and self._is_needless(node, group):
            raise Violation(
                "leaders stay",
                f"{node.name} leads group {group} no more, though a majority is connected to it"
                " whose disks answer",
            )

    def _may_be_chance(self, group: GroupId) -> bool:
        """Whether a message that came twice or late may have woken a follower of a quiet group,
        which then hears of no leader. Groups with much to do are not quiet."""
        shape = self._cluster.shape
        is_busy = shape.load.is_open and self._cluster.now_s < shape.safety_s
        return shape.has_noisy_network and (group == META_GROUP or not is_busy)

    def _is_needless(self, leader: SimulatedNode, group: GroupId) -> bool:
        cluster = self._cluster
        aftermath_s = _AFTERMATH_TIMEOUTS * cluster.shape.election_timeout_s
        since_ns = cluster.kernel.now_ns - int(aftermath_s * NS_PER_S)
        replica = leader.host.replicas[group]
        configuration = replica.core.configuration
        if since_ns <= self._handed_over_ns.get(group, 0):
            return False
        if replica.me not in configuration.voters or configuration.outgoing:
            return False
        nodes = {node.replica_id: node for node in cluster.machines.values()}
        at = [replica_of(voter) for voter in configuration.voters]
        voters = [nodes[voter] for voter in at if voter in nodes]
        links = [
            cluster.network.link(*way)
            for voter in voters
            if voter is not leader
            for way in ((leader.name, voter.name), (voter.name, leader.name))
        ]
        if max(voter.changed_ns for voter in voters) >= since_ns - self._echo_ns:
            return False
        if max((link.changed_ns for link in links), default=0) >= since_ns:
            return False
        sound = {voter.replica_id for voter in voters if self._supports(voter, leader, since_ns)}
        return leader.replica_id in sound and is_majority(
            configuration, lambda voter: replica_of(voter) in sound
        )

    def _supports(self, voter: SimulatedNode, leader: SimulatedNode, since_ns: int) -> bool:
        """Whether `voter` runs, is connected to the leader, and has a disk that answers."""
        network = self._cluster.network
        return (
            voter.is_up
            and voter.state is State.RUNNING
            and network.link(voter.name, leader.name).is_sound
            and network.link(leader.name, voter.name).is_sound
            and not voter.has_waited_for_disk(since_ns)
        )


def is_want_of_room(problem: BaseException | None) -> bool:
    """Whether it comes of a disk that is full to the last byte: its node cannot write down what it
    has to, not even that its data are damaged, and is started again later."""
    while problem is not None:
        if isinstance(problem, OSError) and problem.errno == errno.ENOSPC:
            return True
        if isinstance(problem, ResourceExhausted):
            return True
        problem = problem.__cause__
    return False


def was_named(damage: SilentDamage | None, problem: BaseException) -> bool:
    """Whether a scrub has named what is damaged."""
    return (
        damage is not None
        and isinstance(problem, CorruptionError)
        and f"a scrub has found the state of partition {partition_of(damage.group)} "
        in str(problem)
    )


def may_stop(node: SimulatedNode, problem: BaseException) -> bool:
    """Whether `node` is right to stop itself: its disk fails, or its data are damaged."""
    if isinstance(problem, CorruptionError):
        return node.is_rotten or was_named(node.damage, problem)
    fails = isinstance(problem, CommitLogFailed | KVStoreError | OSError)
    return fails and (node.may_fail or is_want_of_room(problem))


def watch_reads(node: SimulatedNode, engine: SimulatedEngine) -> None:
    """The engine of `node` takes writes again: soon the reads that waited for them are served."""
    refusals = engine.refusals
    delay_s = _TICKS * node.settings.tick_ms / 1000 / node.rate
    node.kernel.after(delay_s, partial(_check_reads, node, engine, refusals, node.changed_ns))


def _check_reads(
    node: SimulatedNode, engine: SimulatedEngine, refusals: int, changed_ns: int
) -> None:
    if node.changed_ns != changed_ns or engine.refusals != refusals or not node.is_up:
        return  # It has had no peace since.
    if node.host.is_stopped:
        return
    for group, replica in node.host.replicas.items():
        if replica.has_readable:
            node.kernel.fail(
                Violation(
                    "reads are served",
                    f"{node.name} has applied what reads of group {group} waited for while its"
                    " engine refused writes, and does not answer them",
                )
            )
