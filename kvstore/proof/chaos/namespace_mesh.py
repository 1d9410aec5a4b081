"""A test network that puts each node in its own namespace, and injects faults with iptables.

Cutting a link here drops its packets, whereas the proxy-based network buffers them. TCP
acknowledgements that travel in the cut direction are dropped too. So even a one-way cut stalls
the opposite direction after its first bytes.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from threading import Lock
from typing import Final

from kvstore.errors import ConfigurationError, InvariantViolation, Unavailable
from kvstore.local import Place
from kvstore.proof.chaos import commands
from kvstore.proof.chaos.commands import in_thread
from kvstore.proof.chaos.mesh import CLIENTS, Mesh, SenderReceiver
from kvstore.proof.chaos.namespace_plan import (
    CommandLine,
    IptablesRule,
    NetworkPlan,
    RunLeftovers,
    free_subnet,
    group_leftovers,
    group_rules,
)

_RESET_S: Final = 0.2
"""How long connections are reset: long enough for a heartbeat to be sent on each."""


def check_namespaces() -> None:
    """Raises ConfigurationError if network namespaces are unavailable."""
    reason = commands.why_namespaces_unavailable()
    if reason is not None:
        raise ConfigurationError(
            f"network is namespaces, and {reason}; --network proxy needs nothing"
        )


class NamespaceMesh(Mesh):
    """Injects network faults with iptables, with each node in its own network namespace.

    A process can have only one at a time, because all names are derived from its pid.
    """

    can_delay = False

    def __init__(self, nodes: Iterable[str], notify: Callable[[str], None]) -> None:
        """Raises ConfigurationError if network namespaces are unavailable.

        `notify` receives a notice for each killed run whose leftovers are removed.
        """
        check_namespaces()
        self._nodes = tuple(nodes)
        self._notify = notify
        self._open_plan: NetworkPlan | None = None
        self._active_rules: list[IptablesRule] = []
        self._lock = Lock()
        """Held during every change, because `close_now` may run while a thread is working."""
        self._is_closed = False

    @property
    def places(self) -> Mapping[str, Place]:
        """Each node's address, and the command prefix that enters its namespace."""
        plan = self._plan
        return {
            node: Place(plan.address(node), commands.namespace_exec_prefix(plan.namespace(node)))
            for node in self._nodes
        }

    async def open(self) -> None:
        """Removes the leftovers of dead runs, builds the network, and tests each kind of rule."""
        await in_thread(self._open)

    async def cut(self, pairs: Sequence[SenderReceiver]) -> None:
        """Drops all packets in these directions."""
        await in_thread(self._add, self._plan.drop_rules(pairs))

    async def slow(
        self, pairs: Sequence[SenderReceiver], *, delay_s: float, bytes_per_s: float
    ) -> None:
        """Raises InvariantViolation, because iptables cannot delay packets."""
        raise InvariantViolation("asked to slow links, which iptables cannot")

    async def reset(self, one: str, other: str) -> None:
        """For a moment, answers all packets between `one` and `other` with a TCP reset."""
        rules = self._plan.reset_rules(one, other)
        try:
            await in_thread(self._add, rules)
            await asyncio.sleep(_RESET_S)
        finally:
            await in_thread(self._remove, rules)

    async def clear(self, pairs: Sequence[SenderReceiver] | None = None) -> None:
        """Removes the cuts from these directions, or all rules if `pairs` is None."""
        await in_thread(self._remove, None if pairs is None else self._plan.drop_rules(pairs))

    async def close(self) -> None:
        """Tears down the network in a thread."""
        await in_thread(self.close_now)

    def close_now(self) -> None:
        """Kills any remaining nodes and tears down the network."""
        with self._lock:
            self._is_closed = True
            if self._open_plan is not None:
                _remove_all([each for each in _find_leftovers() if each.pid == self._open_plan.pid])
            self._open_plan = None
            self._active_rules.clear()

    @property
    def _plan(self) -> NetworkPlan:
        if self._open_plan is None:
            raise InvariantViolation("the network is used before it is open, or after its end")
        return self._open_plan

    def _open(self) -> None:
        pid = os.getpid()
        # This process has created nothing yet, so anything with its pid is from an earlier run.
        left = [
            each
            for each in _find_leftovers()
            if each.pid == pid or not commands.is_running(each.pid)
        ]
        _remove_all(left)
        for each in left:
            self._notify(
                f"a run that was killed (pid {each.pid}) left its network behind, perhaps with"
                " nodes in it; they have been removed"
            )
        plan = NetworkPlan(pid, self._nodes, free_subnet(commands.routes(), pid))
        with self._lock:
            self._raise_if_closed()
            self._open_plan = plan  # Set first, so that `close` can remove a partial network.
        for command in plan.setup_commands():
            self._run(command)
        for rules in (
            plan.drop_rules([(CLIENTS, self._nodes[0]), (self._nodes[0], CLIENTS)]),
            plan.reset_rules(CLIENTS, self._nodes[0]),
        ):
            self._add(rules)
            self._remove(rules)

    def _add(self, rules: Sequence[IptablesRule]) -> None:
        """Adds the rules that are not yet in force."""
        for rule_group in group_rules(
            rule for rule in dict.fromkeys(rules) if rule not in self._active_rules
        ):
            self._run(self._plan.add_command(rule_group))
            self._active_rules += rule_group

    def _remove(self, rules: Sequence[IptablesRule] | None) -> None:
        """Removes the given `rules` if they are in force, or all rules if None."""
        for rule_group in group_rules(
            rule for rule in self._active_rules if rules is None or rule in rules
        ):
            self._run(self._plan.delete_command(rule_group))
            self._active_rules = [rule for rule in self._active_rules if rule not in rule_group]

    def _run(self, command: CommandLine) -> None:
        with self._lock:
            self._raise_if_closed()
            commands.run(command)

    def _raise_if_closed(self) -> None:
        if self._is_closed:
            raise Unavailable("the network has been torn down")


def _find_leftovers() -> list[RunLeftovers]:
    """Returns the namespaces and links of all chaos runs on this machine, grouped by run."""
    return group_leftovers(commands.namespaces(), commands.links())


def _remove_all(found: Sequence[RunLeftovers]) -> None:
    """Kills the processes in the given runs' namespaces, and removes namespaces and links.

    Continues after a failure, and raises Unavailable for the first one at the end.
    """
    first: Unavailable | None = None
    for each in found:
        for namespace in each.namespaces:
            with suppress(Unavailable):
                commands.kill_all_in(namespace)
        for command in each.cleanup_commands():
            try:
                commands.run(command)
            except Unavailable as problem:
                first = first or problem
    if first is not None:
        raise first
