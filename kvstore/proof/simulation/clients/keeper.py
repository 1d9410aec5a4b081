"""Manages the users of a simulated cluster, and changes their permissions while they work."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.client.admin.access import Users
from kvstore.cluster.ids import META_GROUP
from kvstore.proof.simulation.operator import ADMIN_USER
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.machine import LOAD_USER, Machine, State
from kvstore.proof.workloads.visitors import LATE_S, Visitor, change, insist, introduce, visit
from kvstore.security.access import TOKEN_START, Role
from kvstore.security.caller import Caller

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import Cluster
    from kvstore.proof.simulation.node import SimulatedNode

_ROLES: Final = (
    Role(LOAD_USER, (b"",), (b"",)),
    Role(ADMIN_USER, (b"",), (b"",), is_admin=True),
)
_VISITS_EVERY_S: Final = 0.2


class Keeper(Machine):
    """The machine that creates users and changes their permissions. Idle if auth is off."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster.kernel, "keeper")
        self._cluster = cluster
        self._random: Random = cluster.kernel.random("keeper")
        self._visitors = [
            Visitor(f"v{number}") for number in range(1, self._random.randint(1, 3) + 1)
        ]
        self._terms: dict[str, int] = {}
        """By test user: the meta group's term when the last permission change was acknowledged."""
        self._late_s = LATE_S / min([1.0, *cluster.shape.clock_rates.values()])
        self.is_stopping = False
        """When set, no more permissions are changed."""

    def caller(self) -> Caller:
        """Returns the identity that this machine presents: it uses a member node's certificate."""
        node = min(self._cluster.soundness.member_names, default=None)
        return Caller(f"{self.name}:1", node=node)

    def start(self) -> None:
        """Creates the users and starts changing their permissions, if auth is on."""
        if self._cluster.shape.is_guarded:
            self.new_process().spawn(self._keep())

    def left(self, healthy: list[str]) -> Iterator[str]:
        """Yields a message for each `healthy` node that lacks the newest changes to users."""
        if not self._cluster.shape.is_guarded:
            return
        nodes = [node for node in self._cluster.nodes if node.name in healthy]
        newest = max((node.host.meta.access.epoch for node in nodes), default=0)
        others = self._cluster.machines.keys() - {node.name for node in nodes}
        soundness = self._cluster.soundness
        if soundness.can_vote_without(others | soundness.unsound().keys()):
            for node in nodes:
                if node.host.meta.access.epoch < newest:
                    yield f"the newest users on {node.name}"

    async def _keep(self) -> None:
        client = self.open_client(self._cluster, self._random, knows_all=True)
        users = Users(client, make_token=partial(_token, self.kernel.random("tokens")))
        # Run concurrently: changes to one user must not undo changes to another.
        await asyncio.gather(
            *(_make(users, role) for role in _ROLES),
            *(self._receive(users, each) for each in self._visitors),
        )

    async def _receive(self, users: Users, visitor: Visitor) -> None:
        """Creates `user`, starts its requests, and keeps revoking and restoring its permission."""
        await insist(partial(introduce, users, visitor))
        self._note(visitor)
        if self.loop is not None:
            self.loop.spawn(self._visit(visitor))
        while not self.is_stopping:
            # Half of the pauses are long enough that all nodes must know of the change.
            await asyncio.sleep(self._random.uniform(0.0, 2 * self._late_s))
            await change(users, visitor, self._random)
            self._note(visitor)

    def _note(self, visitor: Visitor) -> None:
        leader = self._meta_leader()
        self._terms[visitor.name] = 0 if leader is None else _term(leader)
        self.note("users", visitor.name, str(visitor.may))

    async def _visit(self, visitor: Visitor) -> None:
        """Keeps sending requests as `user`, with a new client whenever its token changes."""
        while not self.is_stopping:
            token = visitor.token
            client = self.open_client(self._cluster, self._random, token=token)
            async with client:
                while visitor.token == token and not self.is_stopping:
                    await asyncio.sleep(self._random.expovariate(1 / _VISITS_EVERY_S))
                    reaches = partial(self._reaches, self._terms[visitor.name])
                    await visit(client, visitor, self._random, reaches, self._late_s)

    # Observations from outside the cluster

    def _meta_leader(self) -> SimulatedNode | None:
        led = [
            node
            for node in self._cluster.nodes
            if META_GROUP in node.host.replicas and node.host.replicas[META_GROUP].is_leader
        ]
        return max(led, key=_term, default=None)

    def _reaches(self, term: int, name: str, since_s: float) -> bool:
        """Returns whether node `name` must by now know of a permission change.

        The change was acknowledged at `since_s`, in `term` of the meta group. The node must know if
        that term's leader still leads, and nothing has disturbed the two nodes or their links.
        """
        leader, node = self._meta_leader(), self._cluster.machines[name]
        now_ns, loop = self.kernel.now_ns, asyncio.get_running_loop()
        since_ns = now_ns - int((loop.time() - since_s) * NS_PER_S)
        lately_ns = now_ns - int(self._late_s * NS_PER_S)
        if leader is None or _term(leader) != term or node.state is not State.RUNNING:
            return False
        network = self._cluster.network
        links = network.link(leader.name, name), network.link(name, leader.name)
        return (
            all(link.is_sound and link.changed_ns < since_ns for link in links)
            and max(node.held_ns, leader.held_ns) < lately_ns
            and not any(each.has_waited_for_disk(since_ns) for each in (node, leader))
        )


async def _make(users: Users, role: Role) -> None:
    """Creates a user with a role of the same name."""
    await insist(partial(users.set_role, role))
    await insist(partial(users.add, role.name))
    await insist(partial(users.grant, role.name, role.name))


def _token(random: Random) -> str:
    """Returns a token that is derived from the seed."""
    return f"{TOKEN_START}_{random.getrandbits(64):016x}_{random.getrandbits(172):043x}"


def _term(node: SimulatedNode) -> int:
    return node.host.replicas[META_GROUP].core.term
