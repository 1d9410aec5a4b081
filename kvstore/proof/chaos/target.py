"""The cluster that a run is about, whatever it is made of: what can be done to it."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto, unique
from pathlib import Path
from typing import Any, ClassVar, Final, NoReturn

from kvstore.client import AsyncClient
from kvstore.client.transport.channel import DirectChannel, OpenChannel
from kvstore.errors import InvariantViolation
from kvstore.proof.chaos.mesh import Mesh
from kvstore.security.tls import Tls

ELECTION_TIMEOUT_MS_DEFAULT: Final = 1200
"""The longest that a node waits, unless it is told otherwise (`--election-timeout-ms`)."""


@unique
class Part(Enum):
    """A part of a cluster that faults break."""

    PROCESSES = auto()
    PLUGS = auto()
    """The connection of a node to everybody."""
    LINKS = auto()
    """The connections between two nodes, each direction by itself."""
    SPEED = auto()
    """The delay and throughput of links."""
    DISKS = auto()
    DATA = auto()
    CLOCKS = auto()
    MEMBERS = auto()
    """The nodes that belong to the cluster."""


@unique
class NodeState(Enum):
    """The state in which a fault has put a node; the values stand in events.jsonl."""

    RUNNING = "running"
    DOWN = "down"
    PAUSED = "paused"


@dataclass(frozen=True, slots=True)
class ClockMove:
    """How the clocks of a node are moved, at once and until the next move."""

    ahead_s: float = 0.0
    """How far its monotonic clock jumps; that clock never goes back."""
    rate: float = 1.0
    """Its seconds in a second."""
    wall_s: float = 0.0
    """How far its wall clock is from the machine's; below 0: behind it."""

    def text(self) -> str:
        """For people."""
        parts = [f"{self.ahead_s:.1f} s ahead"] if self.ahead_s else []
        parts += [f"at {self.rate:.2f} of its rate"] if self.rate != 1.0 else []
        parts += [f"wall clock {self.wall_s:+.0f} s"] if self.wall_s else []
        return ", ".join(parts) or "as it is"


class Target(ABC):
    """A cluster. Faults break only the parts that `refusal` allows.

    Methods are awaited one at a time. They raise ConfigurationError and Unavailable.
    """

    name: ClassVar[str]
    """ "local", "compose" or "running"."""
    is_shared: ClassVar[bool] = False
    """Others may have data in it: the run touches nothing but its own keys."""

    def __init__(self) -> None:
        self.nodes: tuple[str, ...] = ()
        """The nodes' names; known once it is open."""
        self.mesh: Mesh | None = None
        """The network between the nodes; None: it cannot be broken."""

    @property
    @abstractmethod
    def endpoints(self) -> str:
        """Where clients begin."""

    @property
    def open_channel(self) -> OpenChannel:
        """How clients connect."""
        return DirectChannel

    @property
    def tls(self) -> Tls | None:
        """What clients need to connect, and show of themselves. None: nothing is encrypted."""
        return None

    @property
    def token(self) -> str | Path | None:
        """Says who the clients are; None: they show nothing more."""
        return None

    def client(self, **settings: Any) -> AsyncClient:
        """A client that no fault cuts off: that of who manages the cluster."""
        return AsyncClient(self.endpoints, tls=self.tls, token=self.token, **settings)

    @property
    def election_timeout_ms(self) -> int:
        """The longest time that a node waits for its leader."""
        return ELECTION_TIMEOUT_MS_DEFAULT

    @abstractmethod
    def refusal(self, part: Part) -> str | None:
        """Why this part cannot be broken here, in a clause; None: it can."""

    @abstractmethod
    async def open(self, parts: frozenset[Part], folder: Path) -> None:
        """Makes `parts` ready to be broken. A cluster of its own is started, with its data in
        `folder`, which is made here and removed by `close`."""

    @abstractmethod
    async def close(self) -> None:
        """Ends what `open` began, and leaves nothing behind."""

    @abstractmethod
    def end_now(self) -> None:
        """As `close`, at once and without waiting: the program is about to end."""

    async def kill(self, node: str) -> None:
        """Ends a node without warning."""
        self._cannot(f"kill {node}")

    async def stop(self, node: str) -> None:
        """Asks a node to end, and waits until it has."""
        self._cannot(f"stop {node}")

    async def start(self, node: str) -> None:
        """Starts a node that is down; its status shows whether it serves."""
        self._cannot(f"start {node}")

    async def start_all(self) -> None:
        """Starts all nodes that were ended; as above."""
        self._cannot("start all nodes")

    async def rejoin(self, node: str) -> None:
        """Deletes the data of a node that is down, and lets it take its place anew."""
        self._cannot(f"wipe {node}")

    async def pause(self, node: str) -> None:
        """Freezes a node."""
        self._cannot(f"pause {node}")

    async def resume(self, node: str) -> None:
        """Lets it go on."""
        self._cannot(f"resume {node}")

    async def cut_off(self, node: str) -> None:
        """Takes a node from the network."""
        self._cannot(f"cut off {node}")

    async def connect(self, node: str) -> None:
        """Puts it back."""
        self._cannot(f"connect {node}")

    async def fill_disk(self, node: str) -> None:
        """Takes all room on a node's disk."""
        self._cannot(f"fill the disk of {node}")

    async def make_room(self, node: str) -> None:
        """Gives it back."""
        self._cannot(f"empty the disk of {node}")

    async def move_clocks(self, node: str, move: ClockMove) -> None:
        """Moves the clocks of a node, from where they are."""
        self._cannot(f"move the clocks of {node}")

    async def renew_certificate(self, node: str) -> None:
        """Puts a new one in the place of that which a node uses."""
        self._cannot(f"renew the certificate of {node}")

    async def add(self) -> str:
        """Lets a new node join; returns its name when it serves."""
        self._cannot("add a node")

    async def remove(self, node: str) -> None:
        """Has others take over what a node holds, and the cluster do without it."""
        self._cannot(f"remove {node}")

    async def drain(self, node: str) -> None:
        """Has a node give all that it holds to others."""
        self._cannot(f"drain {node}")

    async def undrain(self, node: str) -> None:
        """Takes that back."""
        self._cannot(f"undrain {node}")

    async def emptied(self, node: str) -> None:
        """Returns when a node holds nothing; raises Unavailable when that takes too long."""
        self._cannot(f"wait until {node} holds nothing")

    async def fallen(self) -> str | None:
        """Describes a node that has ended though no fault ended it; None: there is none."""
        return None

    def logs(self) -> Sequence[Path]:
        """The files in which nodes keep their logs, if there are any."""
        return ()

    def _cannot(self, what: str) -> NoReturn:
        raise InvariantViolation(f"asked to {what}, which `refusal` should have refused")
