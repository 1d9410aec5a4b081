"""A simulated machine: a name on the network, a clock, and one process at a time."""

from enum import Enum, auto, unique
from functools import partial
from random import Random
from typing import Final, Protocol

from kvstore import AsyncClient
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.proof.simulation.runtime.network import SimulatedNetwork
from kvstore.proof.simulation.runtime.peers import MachineDirectory
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import CallerCredentials
from kvstore.proof.simulation.runtime.trace import TraceField
from kvstore.security.caller import Caller
from kvstore.security.login import NO_LOGIN, Login

LOAD_USER: Final = "load"
"""With auth on, the user who may read and write all keys."""
_WALL_MS: Final = 1_700_000_000_000
_START_S: Final = 1_000.0


@unique
class MachineState(Enum):
    """The state of a node's process."""

    RUNNING = auto()
    PAUSED = auto()
    DOWN = auto()
    """The node can be started."""
    LOST = auto()
    """The node will never start again. Its data may have been the last copy."""


class ReachableCluster(MachineDirectory, Protocol):
    """The interface that a client machine needs to connect to a cluster."""

    @property
    def network(self) -> SimulatedNetwork:
        """The network between all machines."""
        ...

    @property
    def endpoints(self) -> list[str]:
        """The addresses of the cluster's nodes."""
        ...

    @property
    def client_timeout_s(self) -> float:
        """The default timeout of a client operation."""
        ...


class SimulatedMachine:
    """A machine that runs one process at a time, and implements `Clock` for that process."""

    def __init__(self, kernel: Kernel, name: str) -> None:
        self.kernel: Final = kernel
        self.name: Final = name
        self.clock_rate = 1.0
        """The clock rate, in local seconds per virtual second. Takes effect on the next process."""
        self._boot_rate = 1.0
        self.wall_offset_ms = 0
        """The error of the wall clock."""
        self.loop: ProcessLoop | None = None
        """The event loop of the process, or None if no process is running."""
        self.channels: list[SimulatedChannel] = []
        """The channels that the process has opened."""

    def record(self, kind: str, *fields: TraceField) -> None:
        """Records an event of this machine in the trace, where it counts towards the hash."""
        self.kernel.trace.record(self.kernel.now_ns, kind, (self.name, *fields))

    def log(self, kind: str, *fields: TraceField) -> None:
        """Adds a message for human readers to the trace, without affecting its hash."""
        self.kernel.trace.log(self.kernel.now_ns, kind, self.name, *fields)

    # Clock

    def monotonic_s(self) -> float:
        """Returns the time of the process's event loop."""
        return _START_S if self.loop is None else self.loop.time()

    def boot_us(self) -> int:
        """Returns the time since boot, in microseconds.

        Leases depend on its rate, so this clock drifts but never jumps.
        """
        return int(self.kernel.now_ns * self._boot_rate) // 1000

    def wall_ms(self) -> int:
        """Returns the wall clock time, including its injected error."""
        return _WALL_MS + self.kernel.now_ns // 1_000_000 + self.wall_offset_ms

    # The process

    def new_process(self) -> ProcessLoop:
        """Starts a new process and returns its event loop."""
        self._boot_rate = self.clock_rate
        self.loop = ProcessLoop(self.kernel, self.name, self.clock_rate, _START_S)
        self.channels = []
        self.kernel.processes.append(self.loop)
        return self.loop

    def end_process(self, *, power_is_on: bool = True) -> None:
        """Kills the process. If the machine has power, its OS resets the connections."""
        if power_is_on:
            for channel in self.channels:
                channel.reset("the process ended")
        if self.loop is not None:
            self.loop.kill()
        self.loop = None

    def open_client(
        self,
        cluster: ReachableCluster,
        random: Random,
        *,
        all_endpoints: bool = False,
        near_cache_bytes: int = 0,
        token: str | None = None,
    ) -> AsyncClient:
        """Returns an AsyncClient for the running process, with some or all nodes as endpoints."""
        loop = self.loop
        if loop is None:
            raise ValueError(f"no process runs on {self.name}")
        endpoints = cluster.endpoints
        known = len(endpoints) if all_endpoints else random.randint(1, len(endpoints))
        return AsyncClient(
            random.sample(endpoints, known),
            timeout_s=cluster.client_timeout_s,
            random=Random(random.getrandbits(64)),
            open_channel=partial(self.open_channel, cluster),
            boot_time=loop.time,
            near_cache_bytes=near_cache_bytes,
            token=token,
        )

    def caller(self) -> Caller:
        """Returns the identity in the certificate that this machine's processes present."""
        return Caller(f"{self.name}:1", user=LOAD_USER)

    def open_channel(
        self, cluster: ReachableCluster, address: str, login: Login = NO_LOGIN
    ) -> SimulatedChannel:
        """Opens a channel from the running process to `address`."""
        if self.loop is None:
            raise ValueError(f"no process runs on {self.name}")
        channel = SimulatedChannel(
            address,
            loop=self.loop,
            network=cluster.network,
            directory=cluster,
            machine=self.name,
            credentials=CallerCredentials(self.caller(), login),
            random=self.kernel.random(f"channel {self.name} {len(self.channels)} {address}"),
            open_channel=partial(self.open_channel, cluster, login=login),
        )
        self.channels.append(channel)
        return channel

    def close_channel(self, channel: SimulatedChannel) -> None:
        """Closes a channel from `open_channel`, which may belong to an earlier process."""
        if channel in self.channels:
            self.channels.remove(channel)
        channel.close_now()
