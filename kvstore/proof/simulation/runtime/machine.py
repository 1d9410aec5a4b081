"""A simulated machine: a name on the network, a clock, and one process at a time."""

from __future__ import annotations

from enum import Enum, auto, unique
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from kvstore.client import AsyncClient
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import Shown
from kvstore.proof.simulation.runtime.trace import Field
from kvstore.security.caller import Caller
from kvstore.security.login import NO_LOGIN, Login

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import Cluster

LOAD_USER: Final = "load"
"""Where nodes ask who calls: a user who may read and write all keys."""
_WALL_MS: Final = 1_700_000_000_000
_START_S: Final = 1_000.0


@unique
class State(Enum):
    """Of a node's process."""

    RUNNING = auto()
    PAUSED = auto()
    DOWN = auto()
    """It can be started."""
    LOST = auto()
    """It will never be started again: what it had may have been the last copy."""


class Machine:
    """See the module. It is the `Clock` of its process."""

    def __init__(self, kernel: Kernel, name: str) -> None:
        self.kernel: Final = kernel
        self.name: Final = name
        self.rate = 1.0
        """Of its clock: local seconds in a second; holds from the next process on."""
        self._boot_rate = 1.0
        self.wall_offset_ms = 0
        """The error of its wall clock."""
        self.loop: ProcessLoop | None = None
        """Of the process; None where none runs."""
        self.channels: list[SimulatedChannel] = []
        """That its process has opened."""

    def note(self, kind: str, *fields: Field) -> None:
        """An event of this machine."""
        self.kernel.trace.note(self.kernel.now_ns, kind, (self.name, *fields))

    def say(self, kind: str, *fields: Field) -> None:
        """Something good to read; see Trace."""
        self.kernel.trace.say(self.kernel.now_ns, kind, self.name, *fields)

    # Clock

    def monotonic_s(self) -> float:
        """See Clock."""
        return _START_S if self.loop is None else self.loop.time()

    def boot_us(self) -> int:
        """See Clock. Leases rest on how fast clocks go, so this one never jumps."""
        return int(self.kernel.now_ns * self._boot_rate) // 1000

    def wall_ms(self) -> int:
        """See Clock."""
        return _WALL_MS + self.kernel.now_ns // 1_000_000 + self.wall_offset_ms

    # Its process

    def new_process(self) -> ProcessLoop:
        """The loop of a new one."""
        self._boot_rate = self.rate
        self.loop = ProcessLoop(self.kernel, self.name, self.rate, _START_S)
        self.channels = []
        self.kernel.processes.append(self.loop)
        return self.loop

    def end_process(self, *, power_is_on: bool = True) -> None:
        """Ends it without warning. Its system, if it has power, tells those it was connected to."""
        if power_is_on:
            for channel in self.channels:
                channel.reset("the process ended")
        if self.loop is not None:
            self.loop.kill()
        self.loop = None

    def open_client(
        self,
        cluster: Cluster,
        random: Random,
        *,
        knows_all: bool = False,
        near_cache_bytes: int = 0,
        token: str | None = None,
    ) -> AsyncClient:
        """The client library, in the process that runs; it knows some of the nodes, or all."""
        loop = self.loop
        if loop is None:
            raise ValueError(f"no process runs on {self.name}")
        endpoints = cluster.endpoints
        known = len(endpoints) if knows_all else random.randint(1, len(endpoints))
        return AsyncClient(
            random.sample(endpoints, known),
            timeout_s=cluster.shape.load.timeout_s,
            random=Random(random.getrandbits(64)),
            open_channel=partial(self.open_channel, cluster),
            boot_time=loop.time,
            near_cache_bytes=near_cache_bytes,
            token=token,
        )

    def caller(self) -> Caller:
        """Whom the certificate names that its processes show."""
        return Caller(f"{self.name}:1", user=LOAD_USER)

    def open_channel(
        self, cluster: Cluster, address: str, login: Login = NO_LOGIN
    ) -> SimulatedChannel:
        """A way to a node, for the process that runs."""
        if self.loop is None:
            raise ValueError(f"no process runs on {self.name}")
        channel = SimulatedChannel(
            address,
            loop=self.loop,
            network=cluster.network,
            directory=cluster,
            machine=self.name,
            shown=Shown(self.caller(), login),
            random=self.kernel.random(f"channel {self.name} {len(self.channels)} {address}"),
        )
        self.channels.append(channel)
        return channel

    def close_channel(self, channel: SimulatedChannel) -> None:
        """Ends a channel that `open_channel` gave, perhaps to an earlier process."""
        if channel in self.channels:
            self.channels.remove(channel)
        channel.end()
