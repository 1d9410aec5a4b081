"""Detects needless elections in any Raft group of real hosts."""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.cluster.raft.messages import TimeoutNow
from kvstore.cluster.raft.quorum import is_majority
from kvstore.proof.simulation.checkers import Checker
from kvstore.proof.simulation.checkers.checker import ObservedNode
from kvstore.system.environment import GroupMessage
from tests.cluster.raft.election_monitor import DISK_TICKS_MAX, ElectionMonitor, LeaderTerm
from tests.replica.world import RAFT, World

_TIMEOUT_TICKS: Final = 3 * RAFT.election_ticks_max


class NeedlessElectionChecker(Checker):
    """A checker that records needless elections. The test must report each tick to it."""

    def __init__(self) -> None:
        self._groups: dict[GroupId, ElectionMonitor] = {}
        self._hanging_ticks: dict[ReplicaId, int] = {}

    def on_send(self, node: ObservedNode, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Excuses the election that follows a leadership transfer."""
        for group, message in messages:
            if isinstance(message, TimeoutNow):
                self._of(group).disturb()

    def see(self, world: World) -> None:
        """Records the leader of each group after one tick of `world`."""
        for me, member in world.members.items():
            is_hanging = member.worker.is_holding and bool(member.worker.held)
            self._hanging_ticks[me] = self._hanging_ticks.get(me, 0) + 1 if is_hanging else 0
        for group in {group for member in world.nodes for group in member.host.replicas}:
            self._see_group(world, group)

    def _see_group(self, world: World, group: GroupId) -> None:
        conditions = (tuple(world.members.items()), frozenset(world.cut))
        leader = world.leader_of(group)
        if leader is None:
            self._of(group).observe(None, conditions, is_served=True)
            return
        core = world.members[leader].host.replicas[group].core

        def responds(voter: ReplicaId) -> bool:
            member = world.members.get(voter)
            if member is None or member.host.is_stopped:
                return False
            is_cut_off = bool({(leader, voter), (voter, leader)} & world.cut)
            return not is_cut_off and self._hanging_ticks[voter] <= DISK_TICKS_MAX

        is_served = responds(leader) and is_majority(core.configuration, responds)
        self._of(group).observe((leader, core.term), conditions, is_served=is_served)

    def _of(self, group: GroupId) -> ElectionMonitor:
        return self._groups.setdefault(group, ElectionMonitor(_TIMEOUT_TICKS))

    @property
    def needless_elections(self) -> list[tuple[GroupId, int, LeaderTerm, LeaderTerm | None]]:
        """The leader terms that ended without cause, as group, tick, old and new leader."""
        return [
            (group, *end)
            for group, reigns in self._groups.items()
            for end in reigns.needless_elections
        ]
