"""The base class of all chaos faults."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from random import Random
from typing import ClassVar, Final

from kvstore.errors import InvariantViolation
from kvstore.proof.chaos.mesh import Mesh
from kvstore.proof.chaos.target import NodeState, Part, Target


@dataclass(frozen=True, slots=True)
class Round:
    """One round of a chaos run: a fault, and its randomly drawn parameters."""

    number: int
    kind: type[Fault]
    nodes: tuple[str, ...]
    """All nodes in random order. A fault takes as many as it needs from the front."""
    hold_s: float
    """How long the fault lasts."""
    calm_s: float
    """How long the cluster is left alone before the fault."""
    strength: float
    """The intensity from 0 to 1, for faults that have one."""


@dataclass(frozen=True, slots=True)
class Begun:
    """The nodes that a fault hit, and a description of what it did."""

    targets: tuple[str, ...]
    detail: str


@dataclass(frozen=True, slots=True)
class Scene:
    """What a fault works with: the cluster, its random parameters, and callbacks into the run."""

    target: Target
    round: Round
    leading: Callable[[], Awaitable[str | None]]
    """Returns the node that leads the most partitions, or None if there is no leader."""
    whole: Callable[[], Awaitable[None]]
    """Waits until all nodes serve and have caught up. Raises Unavailable on a timeout."""
    note: Callable[[str, NodeState], None]
    """Records that the fault has put a node into a new state, such as down or paused."""

    @property
    def mesh(self) -> Mesh:
        """The network between the nodes."""
        mesh = self.target.mesh
        if mesh is None:
            raise InvariantViolation(f"{self.round.kind.name} was begun where there is no mesh")
        return mesh


class Fault(ABC):
    """The base class of faults. `begin` and `heal` each run once, even if `begin` fails halfway.

    A subclass that defines `name` is registered under it for `--faults` and events.jsonl.
    """

    name: ClassVar[str]
    breaks: ClassVar[Part]
    """The part of the cluster that the fault breaks, which the target must support."""
    nodes_min: ClassVar[int] = 1
    hold_s: ClassVar[tuple[float, float]] = (1.5, 5.0)
    """The minimum and maximum duration."""
    is_over_once_begun: ClassVar[bool] = False
    """Whether `begin` both injects and undoes the fault, as a rolling restart does."""

    def __init_subclass__(cls) -> None:
        if "name" in cls.__dict__:
            FAULTS[cls.name] = cls

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.target = scene.target
        self.round = scene.round

    @classmethod
    def draw_hold_s(cls, random: Random, election_timeout_s: float) -> float:
        """Draws the duration of one fault of this kind."""
        return random.uniform(*cls.hold_s)

    @abstractmethod
    async def begin(self) -> Begun:
        """Injects the fault, and returns once it is in effect."""

    @abstractmethod
    async def heal(self) -> None:
        """Undoes the fault. The cluster may need longer to recover."""


FAULTS: Final[dict[str, type[Fault]]] = {}
"""The kinds of fault by name, from all modules imported so far."""
