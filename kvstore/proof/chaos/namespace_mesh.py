"""A mesh with each node in its own network namespace, and faults injected by iptables.

A cut drops packets, while the proxy buffers them. TCP acknowledgements in the cut direction are
dropped too, so the opposite direction stalls after its first bytes.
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
from kvstore.proof.chaos.mesh import CLIENTS, Mesh, Pair
from kvstore.proof.chaos.namespace_plan import (
    Command,
    NetworkPlan,
    Remains,
    Rule,
    free_subnet,
    grouped,
    remains,
)

_RESET_S: Final = 0.2
"""How long connections are reset: long enough for a heartbeat to be sent on each."""


def check_namespaces() -> None:
    """Raises ConfigurationError if network namespaces are unavailable."""
    lacking = commands.missing()
    if lacking is not None:
        raise ConfigurationError(
            f"network is namespaces, and {lacking}; --network proxy needs nothing"
        )


class NamespaceMesh(Mesh):
    """Injects network faults with iptables, with each node in its own network namespace.

    A process can have only one at a time, because all names are derived from its pid.
    """

    can_delay = False

    def __init__(self, nodes: Iterable[str], tell: Callable[[str], None]) -> None:
        """Raises ConfigurationError if network namespaces are unavailable.

        `tell` receives a notice for each killed run whose leftovers are removed.
        """
        check_namespaces()
        self._nodes = tuple(nodes)
        self._tell = tell
        self._made: NetworkPlan | None = None
        self._on: list[Rule] = []
        self._lock = Lock()
        """Held during every change, because `end_now` may run while a thread is working."""
        self._ended = False

    @property
    def places(self) -> Mapping[str, Place]:
        """Each node's address, and the command prefix that enters its namespace."""
        plan = self._plan
        return {
            node: Place(plan.address(node), commands.entering(plan.namespace(node)))
            for node in self._nodes
        }

    async def open(self) -> None:
        """Removes the leftovers of dead runs, builds the network, and tests each kind of rule."""
        await in_thread(self._open)

    async def cut(self, pairs: Sequence[Pair]) -> None:
        """Drops all packets in these directions."""
        await in_thread(self._add, self._plan.cutting(pairs))

    async def slow(self, pairs: Sequence[Pair], *, delay_s: float, bytes_per_s: float) -> None:
        """Raises InvariantViolation, because iptables cannot delay packets."""
        raise InvariantViolation("asked to slow links, which iptables cannot")

    async def reset(self, one: str, other: str) -> None:
        """For a moment, answers all packets between `one` and `other` with a TCP reset."""
        rules = self._plan.resetting(one, other)
        try:
            await in_thread(self._add, rules)
            await asyncio.sleep(_RESET_S)
        finally:
            await in_thread(self._remove, rules)

    async def clear(self, pairs: Sequence[Pair] | None = None) -> None:
        """Removes the cuts from these directions, or all rules if `pairs` is None."""
        await in_thread(self._remove, None if pairs is None else self._plan.cutting(pairs))

    async def close(self) -> None:
        """Tears down the network in a thread."""
        await in_thread(self.end_now)

    def end_now(self) -> None:
        """Kills any remaining nodes and tears down the network."""
        with self._lock:
            self._ended = True
            if self._made is not None:
                _remove_all([each for each in _all_remains() if each.pid == self._made.pid])
            self._made = None
            self._on.clear()

    @property
    def _plan(self) -> NetworkPlan:
        if self._made is None:
            raise InvariantViolation("the network is used before it is open, or after its end")
        return self._made

    def _open(self) -> None:
        pid = os.getpid()
        # This process has created nothing yet, so anything with its pid is from an earlier run.
        left = [each for each in _all_remains() if each.pid == pid or not commands.runs(each.pid)]
        _remove_all(left)
        for each in left:
            self._tell(
                f"a run that was killed (pid {each.pid}) left its network behind, perhaps with"
                " nodes in it; they have been removed"
            )
        plan = NetworkPlan(pid, self._nodes, free_subnet(commands.routes(), pid))
        with self._lock:
            self._check_going()
            self._made = plan  # Set first, so that `close` can remove a partial network.
        for command in plan.making():
            self._run(command)
        for rules in (
            plan.cutting([(CLIENTS, self._nodes[0]), (self._nodes[0], CLIENTS)]),
            plan.resetting(CLIENTS, self._nodes[0]),
        ):
            self._add(rules)
            self._remove(rules)

    def _add(self, rules: Sequence[Rule]) -> None:
        """Adds the rules that are not yet in force."""
        for alike in grouped(rule for rule in dict.fromkeys(rules) if rule not in self._on):
            self._run(self._plan.adding(alike))
            self._on += alike

    def _remove(self, rules: Sequence[Rule] | None) -> None:
        """Removes the given `rules` if they are in force, or all rules if None."""
        for alike in grouped(rule for rule in self._on if rules is None or rule in rules):
            self._run(self._plan.removing(alike))
            self._on = [rule for rule in self._on if rule not in alike]

    def _run(self, command: Command) -> None:
        with self._lock:
            self._check_going()
            commands.run(command)

    def _check_going(self) -> None:
        if self._ended:
            raise Unavailable("the network has been torn down")


def _all_remains() -> list[Remains]:
    """Returns the namespaces and links of all chaos runs on this machine, grouped by run."""
    return remains(commands.namespaces(), commands.links())


def _remove_all(found: Sequence[Remains]) -> None:
    """Kills the processes in the given runs' namespaces, and removes namespaces and links.

    Continues after a failure, and raises Unavailable for the first one at the end.
    """
    first: Unavailable | None = None
    for each in found:
        for namespace in each.namespaces:
            with suppress(Unavailable):
                commands.kill_all_in(namespace)
        for command in each.removing():
            try:
                commands.run(command)
            except Unavailable as problem:
                first = first or problem
    if first is not None:
        raise first
