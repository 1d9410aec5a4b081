"""The interface to the cluster under test: everything that faults can do to it."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto, unique
from pathlib import Path
from typing import Any, ClassVar, Final, NoReturn

from kvstore import AsyncClient
from kvstore.client.transport.channel import DirectChannel, OpenChannel
from kvstore.errors import InvariantViolation
from kvstore.proof.chaos.leftovers import Leftovers
from kvstore.proof.chaos.mesh import Mesh
from kvstore.security.tls import Tls

ELECTION_TIMEOUT_MS_DEFAULT: Final = 1200
"""The default maximum election timeout of nodes (`--election-timeout-ms`)."""
START_S_MAX: Final = 300.0
"""How long a run waits for its nodes to start, as long as none of them exits."""


@unique
class ClusterPart(Enum):
    """A part of a cluster that faults can break, such as its disks or its clocks.

    A given cluster under test may support faults in only some of these parts.
    """

    PROCESSES = auto()
    CPU = auto()
    """The CPU time that a node's process gets."""
    NODE_CONNECTIVITY = auto()
    """A node's connection to all other nodes and to the clients."""
    LINKS = auto()
    """The connections between two nodes, each direction separately."""
    LINK_SPEED = auto()
    """The delay and throughput of links."""
    PACKETS = auto()
    """The packets between hosts that have a TCP stack each."""
    PACKET_DELAY = auto()
    PACKET_RATE = auto()
    DISKS = auto()
    DISK_SPEED = auto()
    """The time that a read of a table file takes."""
    POWER = auto()
    """The power of a node's machine, without which all unsynced writes are lost."""
    DATA = auto()
    CLOCKS = auto()
    MEMBERS = auto()
    """The nodes that belong to the cluster."""


@unique
class NodeState(Enum):
    """The state in which a fault has put a node. The values appear in events.jsonl."""

    RUNNING = "running"
    DOWN = "down"
    PAUSED = "paused"


@dataclass(frozen=True, slots=True)
class ClockMove:
    """A change of a node's clocks, which takes effect at once and lasts until the next one."""

    ahead_s: float = 0.0
    """How far the monotonic clock jumps ahead. It never goes back."""
    rate: float = 1.0
    """The node's seconds per real second."""
    wall_s: float = 0.0
    """The offset of the wall clock from the machine's; negative means behind."""

    def text(self) -> str:
        """Returns a readable description."""
        parts = [f"{self.ahead_s:.1f} s ahead"] if self.ahead_s else []
        parts += [f"at {self.rate:.2f} of its rate"] if self.rate != 1.0 else []
        parts += [f"wall clock {self.wall_s:+.0f} s"] if self.wall_s else []
        return ", ".join(parts) or "as it is"


class ChaosTarget(ABC):
    """The interface through which faults act on the cluster under test.

    Faults break only the parts for which `why_unsupported` returns None. Methods must be awaited
    one at a time, and raise ConfigurationError or Unavailable.
    """

    name: ClassVar[str]
    """The kind of target: "local", "compose" or "running"."""
    is_shared: ClassVar[bool] = False
    """Whether others may have data in the cluster, so that the run must touch only its own keys."""

    def __init__(self) -> None:
        self.nodes: tuple[str, ...] = ()
        """The names of the nodes, known after `open`."""
        self.mesh: Mesh | None = None
        """The network between the nodes, or None if it cannot be broken."""
        self.activity = ""
        """A long step of `open` that is under way, such as a build."""

    @property
    @abstractmethod
    def endpoints(self) -> str:
        """The addresses that clients connect to first."""

    @property
    def open_channel(self) -> OpenChannel:
        """The function with which clients open channels."""
        return DirectChannel

    @property
    def tls(self) -> Tls | None:
        """The TLS files of clients, or None if connections are not encrypted."""
        return None

    @property
    def token(self) -> str | Path | None:
        """The token with which clients authenticate, if any."""
        return None

    def client(self, **settings: Any) -> AsyncClient:
        """Returns an admin client that bypasses network faults."""
        return AsyncClient(self.endpoints, tls=self.tls, token=self.token, **settings)

    @property
    def election_timeout_ms(self) -> int:
        """The maximum election timeout of the nodes."""
        return ELECTION_TIMEOUT_MS_DEFAULT

    @abstractmethod
    def why_unsupported(self, part: ClusterPart) -> str | None:
        """Returns the reason why faults cannot be injected into `part`, or None if they can."""

    @abstractmethod
    async def open(self, parts: frozenset[ClusterPart], folder: Path) -> None:
        """Prepares the cluster so that faults can break `parts`.

        A target that owns its cluster starts it, with its data in `folder`. The folder is created
        here and removed by `close`.
        """

    def interrupt(self) -> None:  # noqa: B027 - most targets open within seconds
        """Asks a long step of `open` to end early, which then raises Unavailable."""

    @abstractmethod
    async def close(self) -> None:
        """Stops what `open` started, and removes its data."""

    @abstractmethod
    def leftovers(self, folder: Path) -> Leftovers:
        """Returns what `open` with this `folder`, and faults, leave behind without `close`."""

    async def kill(self, node: str) -> None:
        """Kills a node without warning."""
        self._raise_unsupported(f"kill {node}")

    async def stop(self, node: str) -> None:
        """Stops a node gracefully, and waits until it has exited."""
        self._raise_unsupported(f"stop {node}")

    async def start(self, node: str) -> None:
        """Starts a node that is down, without waiting until it serves."""
        self._raise_unsupported(f"start {node}")

    async def start_all(self) -> None:
        """Starts all nodes that were killed or stopped, without waiting until they serve."""
        self._raise_unsupported("start all nodes")

    async def rejoin(self, node: str) -> None:
        """Deletes the data of a node that is down, and lets it rejoin under a new identity."""
        self._raise_unsupported(f"wipe {node}")

    async def pause(self, node: str) -> None:
        """Suspends a node's process, as SIGSTOP does."""
        self._raise_unsupported(f"pause {node}")

    async def resume(self, node: str) -> None:
        """Resumes a node that `pause` suspended."""
        self._raise_unsupported(f"resume {node}")

    async def throttle(self, node: str, share: float) -> None:
        """Lets a node's process run for only `share` of the time."""
        self._raise_unsupported(f"throttle {node}")

    async def unthrottle(self, node: str) -> None:
        """Ends the throttling of a node, if it has not ended with a pause or an exit."""
        self._raise_unsupported(f"unthrottle {node}")

    async def power_off(self, node: str) -> None:
        """Cuts the power of a node's host, so that its connections are not even reset."""
        self._raise_unsupported(f"power off {node}")

    async def cut_power(self, nodes: Sequence[str]) -> str:
        """Kills `nodes` at once, and discards their unsynced writes. Names their file systems."""
        self._raise_unsupported(f"cut the power of {', '.join(nodes)}")

    async def start_redis(self) -> str:
        """Starts a Redis gateway beside the clients, and returns its URL."""
        self._raise_unsupported("start a Redis gateway")

    async def cut_off(self, node: str) -> None:
        """Disconnects a node from the network."""
        self._raise_unsupported(f"cut off {node}")

    async def connect(self, node: str) -> None:
        """Reconnects a node to the network."""
        self._raise_unsupported(f"connect {node}")

    async def fill_disk(self, node: str) -> None:
        """Uses up all free space on a node's disk."""
        self._raise_unsupported(f"fill the disk of {node}")

    async def free_disk(self, node: str) -> None:
        """Frees the space that `fill_disk` used up on a node's disk."""
        self._raise_unsupported(f"empty the disk of {node}")

    async def delay_reads(self, node: str, delay_s: float) -> None:
        """Makes a node's reads miss its caches and wait `delay_s` for the disk. 0 ends that."""
        self._raise_unsupported(f"slow down the disk of {node}")

    async def move_clocks(self, node: str, move: ClockMove) -> None:
        """Makes a node's clocks jump or change their rate, as `move` specifies."""
        self._raise_unsupported(f"move the clocks of {node}")

    async def renew_certificate(self, node: str) -> None:
        """Replaces a node's certificate with a new one."""
        self._raise_unsupported(f"renew the certificate of {node}")

    async def add(self) -> str:
        """Adds a new node, and returns its name once it serves."""
        self._raise_unsupported("add a node")

    async def remove(self, node: str) -> None:
        """Moves a node's replicas to other nodes, and removes it from the cluster."""
        self._raise_unsupported(f"remove {node}")

    async def drain(self, node: str) -> None:
        """Starts moving all of a node's replicas to other nodes."""
        self._raise_unsupported(f"drain {node}")

    async def undrain(self, node: str) -> None:
        """Lets a drained node hold replicas again."""
        self._raise_unsupported(f"undrain {node}")

    async def wait_until_drained(self, node: str) -> None:
        """Waits until a node holds no replicas. Raises Unavailable on a timeout."""
        self._raise_unsupported(f"wait until {node} holds nothing")

    async def describe_crashed_node(self) -> str | None:
        """Describes a node that exited although no fault stopped it, or returns None."""
        return None

    def logs(self) -> Sequence[Path]:
        """Returns the nodes' log files, if there are any."""
        return ()

    def _raise_unsupported(self, what: str) -> NoReturn:
        raise InvariantViolation(f"asked to {what}, which this target does not support")
