"""Injects random faults, which may overlap, and ends them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvstore.proof.simulation.clients.client import SimulatedClient
from kvstore.proof.simulation.cluster import Cluster
from kvstore.proof.simulation.faults.scene import KINDS, Scene, Undo
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.kernel import Timer
from kvstore.proof.simulation.runtime.machine import State
from kvstore.proof.simulation.runtime.network import Conditions
from kvstore.proof.simulation.shape import Guests, Profile

_QUIET_S: Final = 1.0
"""The mean time before the first fault."""
_BUSY: Final = 0.5
_BUSY_S: Final = 0.5
"""The duration of the burst of client operations around each fault."""


class Injector:
    """Injects the faults of a profile at random times, and heals the cluster at the end."""

    def __init__(self, cluster: Cluster, clients: list[SimulatedClient], profile: Profile) -> None:
        random = cluster.kernel.random("faults")
        self.counts: Final[dict[str, int]] = {}
        """Faults so far, by kind."""
        self._cluster = cluster
        self._scene = Scene(cluster, clients, random)
        self._random = random
        self._names = list(profile.kinds)
        if len(self._names) > 1:
            # A seed injects a few kinds often, rather than all of them once.
            self._names = random.sample(self._names, random.randint(1, len(self._names)))
            self._names += [name for name in profile.always if name not in self._names]
        if cluster.shape.is_elastic:
            self._names += profile.elastic_kinds
        self._interval_s = random.choice((0.5, 1.0, 2.0, 4.0))
        self._start_s = 0.0
        if profile.guests is Guests.MIXED:
            # These runs are short, and features interact only while calls get responses.
            self._start_s = 2 * cluster.shape.election_timeout_s * random.random()
            self._interval_s = max(self._interval_s, 1.0)
        self._going: dict[int, Undo] = {}
        self._number = 0
        self._has_ended = False
        self._next: Timer | None = None

    def start(self) -> None:
        """Schedules the first fault."""
        if self._names:
            delay_s = self._start_s + self._random.expovariate(1 / _QUIET_S)
            self._next = self._cluster.kernel.after(delay_s, self._draw)

    def _draw(self) -> None:
        """Schedules a random fault within a burst of load, and schedules the next draw."""
        random, kernel = self._random, self._cluster.kernel
        self._next = kernel.after(random.expovariate(1 / self._interval_s), self._draw)
        (name,) = random.choices(self._names, weights=[KINDS[each].weight for each in self._names])
        self._hurry()
        kernel.after(random.uniform(0, _BUSY_S), lambda: self._inject(name))

    def _hurry(self) -> None:
        """Has some clients start a burst, because faults expose bugs when requests are in flight.

        The other clients stay idle, so that they do not yet know what has changed.
        """
        for client in self._scene.clients:
            if self._random.random() < _BUSY:
                client.hurry(_BUSY_S)

    def _inject(self, name: str) -> None:
        random, kernel = self._random, self._cluster.kernel
        if self._has_ended:
            return
        kind = KINDS[name]
        lasts_s = random.expovariate(1 / (kind.lasts * self._cluster.shape.election_timeout_s))
        undo = kind.inject(self._scene)
        if undo is None:
            return
        self.counts[name] = self.counts.get(name, 0) + 1
        self._number += 1
        number = self._number
        self._going[number] = undo
        kernel.note("fault", name, number, round(lasts_s, 6))
        kernel.after(lasts_s, lambda: self._end(number))

    def _end(self, number: int) -> None:
        undo = self._going.pop(number, None)
        if undo is not None:
            self._cluster.kernel.note("fault over", number)
            if not self._has_ended:
                self._hurry()
            undo()

    def end(self) -> list[str]:
        """Ends all faults on at least a majority of the nodes, and returns their names.

        The other nodes stay unavailable.
        """
        self._has_ended = True
        if self._next is not None:
            self._next.cancel()
        for number in list(self._going):
            self._end(number)
        calm, was = Conditions(), self._cluster.network.conditions
        calm.delay_s_min, calm.delay_s_mean = was.delay_s_min, was.delay_s_mean
        self._cluster.network.conditions = calm
        for node in self._cluster.machines.values():
            node.files.mend()
            node.crashes_after_flush = False
            self._find_rot(node)
        healthy = self._choose_healthy()
        for name in healthy:
            node = self._cluster.machines[name]
            node.resume()
            node.start()
        self._leave_out(sorted(self._cluster.machines.keys() - set(healthy)), healthy)
        self._cluster.kernel.note("healed", *healthy)
        return healthy

    def _choose_healthy(self) -> list[str]:
        """Chooses the nodes that are available after the fault phase: at least a majority."""
        cluster, soundness = self._cluster, self._cluster.soundness
        unsound = soundness.unsound()
        machines = {name: node for name, node in cluster.machines.items() if node.is_member}
        majority = len(machines) // 2 + 1
        # A running scrub may still blame a node whose damage has been repaired.
        suspects = {name: None for name, node in machines.items() if node.damage is not None}
        doubtful = unsound | suspects
        if len(machines) - len(doubtful) >= majority and soundness.can_vote_without(doubtful):
            unsound = doubtful
        sound = [name for name in machines if name not in unsound]
        # The map may count a node that does not yet know it has joined; then fewer are sound here.
        least = min(majority, len(sound))
        count = self._random.randint(least, len(sound)) if self._names else len(sound)
        if soundness.needs_everybody:
            count = len(sound)
        chosen = set(self._random.sample(sound, count))
        for name in sound:
            if not soundness.can_vote_without(machines.keys() - chosen):
                chosen.add(name)
        # Every node that can be rebuilt must be rebuilt.
        return [
            name
            for name, node in cluster.machines.items()
            if name in chosen
            or (name in unsound and node.state is not State.LOST)
            or not node.is_member
        ]

    @staticmethod
    def _find_rot(node: SimulatedNode) -> None:
        """Kills a node with bit rot, so that its restart detects any rot in the log.

        Rot in the engine could stay hidden for long, so it is repaired.
        """
        if node.is_rotten:
            node.engine.mend()
            node.kill()

    def _leave_out(self, names: Iterable[str], healthy: list[str]) -> None:
        """Crashes, pauses or isolates the nodes in `names`.

        Silently damaged nodes keep running, so that a scrub can find them.
        """
        for name in names:
            node = self._cluster.machines[name]
            if node.damage is not None:
                node.resume()
                node.start()
                continue
            choice = self._random.random()
            if choice < 0.4:
                node.crash()
            elif choice < 0.7:
                node.pause()
            else:
                for other in healthy:
                    self._cluster.network.cut(name, other)
                    self._cluster.network.cut(other, name)
