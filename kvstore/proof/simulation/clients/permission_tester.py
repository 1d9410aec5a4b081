"""Manages the users of a simulated cluster, and changes their permissions while they work."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.client.admin.access import UserManager
from kvstore.cluster.ids import META_GROUP
from kvstore.proof.simulation.operator import ADMIN_USER
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.machine import LOAD_USER, MachineState, SimulatedMachine
from kvstore.proof.workloads.probe_users import (
    PROPAGATION_S,
    ProbeUser,
    check_access,
    create_user,
    retry_until_acknowledged,
    toggle_permission,
)
from kvstore.security.access import Role
from kvstore.security.caller import Caller
from kvstore.security.token_format import TOKEN_PREFIX

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import SimulatedCluster
    from kvstore.proof.simulation.node import SimulatedNode

_ROLES: Final = (
    Role(LOAD_USER, (b"",), (b"",)),
    Role(ADMIN_USER, (b"",), (b"",), is_admin=True),
)
_ACCESS_INTERVAL_S_MEAN: Final = 0.2


class PermissionTester(SimulatedMachine):
    """The machine that creates users and changes their permissions. Idle if auth is off."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(cluster.kernel, "keeper")
        self._cluster = cluster
        self._random: Random = cluster.kernel.random("keeper")
        self._probe_users = [
            ProbeUser(f"v{number}") for number in range(1, self._random.randint(1, 3) + 1)
        ]
        self._terms: dict[str, int] = {}
        """By test user: the meta group's term when the last permission change was acknowledged."""
        self._propagation_s = PROPAGATION_S / min([1.0, *cluster.config.clock_rates.values()])
        self.is_stopping = False
        """When set, no more permissions are changed."""

    def caller(self) -> Caller:
        """Returns the identity that this machine presents: it uses a member node's certificate."""
        node = min(self._cluster.quorums.member_names, default=None)
        return Caller(f"{self.name}:1", node=node)

    def start(self) -> None:
        """Creates the users and starts changing their permissions, if auth is on."""
        if self._cluster.config.has_auth:
            self.new_process().spawn(self._run())

    def pending(self, healthy: list[str]) -> Iterator[str]:
        """Yields a message for each `healthy` node that lacks the newest changes to users."""
        if not self._cluster.config.has_auth:
            return
        nodes = [node for node in self._cluster.nodes if node.name in healthy]
        newest = max((node.host.meta.access.epoch for node in nodes), default=0)
        others = self._cluster.machines.keys() - {node.name for node in nodes}
        quorums = self._cluster.quorums
        if quorums.has_meta_quorum_without(others | quorums.impaired_nodes().keys()):
            for node in nodes:
                if node.host.meta.access.epoch < newest:
                    yield f"the newest users on {node.name}"

    async def _run(self) -> None:
        client = self.open_client(self._cluster, self._random, all_endpoints=True)
        users = UserManager(client, make_token=partial(_seeded_token, self.kernel.random("tokens")))
        # Run concurrently: changes to one user must not undo changes to another.
        await asyncio.gather(
            *(_create_user(users, role) for role in _ROLES),
            *(self._manage_user(users, each) for each in self._probe_users),
        )

    async def _manage_user(self, users: UserManager, user: ProbeUser) -> None:
        """Creates `user`, and then keeps revoking and restoring its permission.

        Also starts a task that sends requests as `user` to check that each change is enforced.
        """
        await retry_until_acknowledged(partial(create_user, users, user))
        self._record_change(user)
        if self.loop is not None:
            self.loop.spawn(self._keep_checking_access(user))
        while not self.is_stopping:
            # Half of the pauses are long enough that all nodes must know of the change.
            await asyncio.sleep(self._random.uniform(0.0, 2 * self._propagation_s))
            await toggle_permission(users, user, self._random)
            self._record_change(user)

    def _record_change(self, user: ProbeUser) -> None:
        leader = self._meta_leader()
        self._terms[user.name] = 0 if leader is None else _meta_term(leader)
        self.record("users", user.name, str(user.is_allowed))

    async def _keep_checking_access(self, user: ProbeUser) -> None:
        """Keeps sending requests as `user`, with a new client whenever its token changes."""
        while not self.is_stopping:
            token = user.token
            client = self.open_client(self._cluster, self._random, token=token)
            async with client:
                while user.token == token and not self.is_stopping:
                    await asyncio.sleep(self._random.expovariate(1 / _ACCESS_INTERVAL_S_MEAN))
                    must_know = partial(self._must_know_change, self._terms[user.name])
                    await check_access(
                        client, token, user, self._random, must_know, self._propagation_s
                    )

    # Observations from outside the cluster

    def _meta_leader(self) -> SimulatedNode | None:
        leaders = [
            node
            for node in self._cluster.nodes
            if META_GROUP in node.host.replicas and node.host.replicas[META_GROUP].is_leader
        ]
        return max(leaders, key=_meta_term, default=None)

    def _must_know_change(self, term: int, name: str, since_s: float) -> bool:
        """Returns whether node `name` must by now know of a permission change.

        The change was acknowledged at `since_s`, in `term` of the meta group. The node must know if
        that term's leader still leads, and nothing has disturbed the two nodes or their links.
        """
        leader, node = self._meta_leader(), self._cluster.machines[name]
        now_ns, loop = self.kernel.now_ns, asyncio.get_running_loop()
        since_ns = now_ns - int((loop.time() - since_s) * NS_PER_S)
        lately_ns = now_ns - int(self._propagation_s * NS_PER_S)
        if leader is None or _meta_term(leader) != term or node.state is not MachineState.RUNNING:
            return False
        network = self._cluster.network
        links = network.link(leader.name, name), network.link(name, leader.name)
        return (
            all(link.is_healthy and link.changed_ns < since_ns for link in links)
            and max(node.time_skipped_ns, leader.time_skipped_ns) < lately_ns
            and not any(each.has_disk_stalled_since(since_ns) for each in (node, leader))
        )


async def _create_user(users: UserManager, role: Role) -> None:
    """Creates a user with a role of the same name."""
    await retry_until_acknowledged(partial(users.set_role, role))
    await retry_until_acknowledged(partial(users.add, role.name))
    await retry_until_acknowledged(partial(users.grant, role.name, role.name))


def _seeded_token(random: Random) -> str:
    """Returns a token that is derived from the seed."""
    return f"{TOKEN_PREFIX}_{random.getrandbits(64):016x}_{random.getrandbits(172):043x}"


def _meta_term(node: SimulatedNode) -> int:
    return node.host.replicas[META_GROUP].core.term
