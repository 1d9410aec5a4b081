"""The base class of all chaos faults."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from random import Random
from typing import ClassVar, Final

from kvstore.errors import InvariantViolation
from kvstore.proof.chaos.mesh import Mesh
from kvstore.proof.chaos.target import ChaosTarget, ClusterPart, NodeState


@dataclass(frozen=True, slots=True)
class ChaosStep:
    """One step of a chaos run: a fault, and its randomly drawn parameters."""

    number: int
    kind: type[Fault]
    nodes: tuple[str, ...]
    """All nodes in random order. A fault takes as many as it needs from the front."""
    duration_s: float
    """How long the fault lasts."""
    calm_s: float
    """How long the cluster is left alone before the fault."""
    strength: float
    """The intensity from 0 to 1, for faults that have one."""


@dataclass(frozen=True, slots=True)
class InjectedFault:
    """The nodes that a fault hit, and a description of what it did."""

    targets: tuple[str, ...]
    detail: str


@dataclass(frozen=True, slots=True)
class ChaosContext:
    """What a fault works with: the cluster, its random parameters, and callbacks into the run."""

    target: ChaosTarget
    step: ChaosStep
    busiest_leader: Callable[[], Awaitable[str | None]]
    """Returns the node that leads the most partitions, or None if there is no leader."""
    wait_until_healthy: Callable[[], Awaitable[None]]
    """Waits until all nodes serve and have caught up. Raises Unavailable on a timeout."""
    record_state: Callable[[str, NodeState], None]
    """Records that the fault has put a node into a new state, such as down or paused."""

    @property
    def mesh(self) -> Mesh:
        """The network between the nodes."""
        mesh = self.target.mesh
        if mesh is None:
            raise InvariantViolation(f"{self.step.kind.name} was begun where there is no mesh")
        return mesh


class Fault(ABC):
    """The base class of faults. `begin` and `heal` each run once, even if `begin` fails halfway.

    A subclass that defines `name` is registered under it for `--faults` and events.jsonl.
    """

    name: ClassVar[str]
    breaks: ClassVar[ClusterPart]
    """The part of the cluster that the fault breaks, which the target must support."""
    nodes_min: ClassVar[int] = 1
    duration_range_s: ClassVar[tuple[float, float]] = (1.5, 5.0)
    """The minimum and maximum duration."""
    inject_and_recover_s: ClassVar[float] = 3.0
    """The usual time to inject the fault and to recover from it, apart from its duration."""
    ends_within_begin: ClassVar[bool] = False
    """Whether `begin` both injects and undoes the fault, as a rolling restart does."""
    acts_at_once: ClassVar[bool] = False
    """Whether the outage starts when `begin` is called, rather than when it returns."""
    can_last: ClassVar[bool] = False
    """Whether the fault can stay for any time, so that `--fault-duration` applies to it."""

    def __init_subclass__(cls) -> None:
        if "name" in cls.__dict__:
            FAULTS[cls.name] = cls

    def __init__(self, context: ChaosContext) -> None:
        self.context = context
        self.target = context.target
        self.step = context.step

    @classmethod
    def draw_duration_s(cls, random: Random, election_timeout_s: float) -> float:
        """Draws the duration of one fault of this kind."""
        return random.uniform(*cls.duration_range_s)

    @classmethod
    def overhead_s(cls, nodes: int) -> float:
        """Estimates how much longer than its duration the fault takes, with this many nodes."""
        return cls.inject_and_recover_s

    def spares_majority(self, injected: InjectedFault) -> bool:
        """Returns whether every partition keeps a well-connected majority, and so must serve."""
        return self.can_last and len(injected.targets) == 1 and len(self.step.nodes) >= 3

    @abstractmethod
    async def begin(self) -> InjectedFault:
        """Injects the fault, and returns once it is in effect."""

    @abstractmethod
    async def heal(self) -> None:
        """Undoes the fault. The cluster may need longer to recover."""


FAULTS: Final[dict[str, type[Fault]]] = {}
"""The kinds of fault by name, from all modules imported so far."""
