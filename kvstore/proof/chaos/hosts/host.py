"""One host of a test network, and the faults of its own link."""

import json
from ipaddress import IPv4Interface
from typing import Final, NamedTuple

from kvstore.errors import Unavailable
from kvstore.local import Place
from kvstore.proof.chaos import commands
from kvstore.proof.chaos.hosts.delay_line import DelayLine

_QUEUE_MS: Final = 50
"""How long a packet may wait for a thin link before it is dropped."""


class Traffic(NamedTuple):
    """The bytes that have crossed a host's link, with all headers."""

    received: int
    sent: int


class Host:
    """A network stack with one link to a switch. Methods raise Unavailable if they fail."""

    def __init__(
        self,
        name: str,
        interface: IPv4Interface,
        *,
        namespace: str | None,
        device: str,
        switches: str,
        bridge: str,
    ) -> None:
        """`namespace` is None for this machine. `bridge` is in the namespace `switches`."""
        self.name: Final = name
        self.address: Final = str(interface.ip)
        self.namespace: Final = namespace
        self.is_up = False
        self._interface = interface
        self._device = device
        self._switches = switches
        self._bridge = bridge
        self._number = interface.ip.packed[-1]
        self._port = f"port{self._number}"
        self._line: DelayLine | None = None
        self._is_limited = False

    @property
    def command_prefix(self) -> tuple[str, ...]:
        """The words that run a program on this host, when they precede its command line."""
        return () if self.namespace is None else commands.namespace_exec_prefix(self.namespace)

    @property
    def place(self) -> Place:
        """What `LocalCluster` needs to run a node on this host."""
        return Place(self.address, self.command_prefix)

    def boot(self) -> None:
        """Gives the host a new network stack, and connects it."""
        if self.namespace is not None:
            commands.run(("ip", "netns", "add", self.namespace))
        # The MAC address survives a reboot, as the neighbors remember it.
        commands.run_ip(
            self.namespace,
            f"link add {self._device} address 02:00:00:00:00:{self._number:02x} type veth"
            f" peer name {self._port} netns {self._switches}",
            f"address add {self._interface} dev {self._device} noprefixroute",
            # Otherwise 64 KiB cross as one packet, which hides loss and MTU faults.
            f"link set {self._device} gso_max_segs 1 up",
            # Most servers use cubic, which loss slows far more than it slows BBR.
            f"route add {self._interface.network} dev {self._device} congctl cubic",
            *(("link set lo up",) if self.namespace else ()),
        )
        self._plug_into(self._bridge)
        self.is_up = True

    def power_off(self) -> None:
        """Kills the host's processes and forgets its connections. No FIN or RST leaves it."""
        if self.namespace is None:
            raise Unavailable("the machine that runs the network cannot be powered off")
        self.heal()
        self.is_up = False
        commands.run_ip(self._switches, f"link delete {self._port}")
        commands.kill_all_in(self.namespace)
        commands.run(("ip", "netns", "delete", self.namespace))

    def limit(self, mbit_per_s: float | None) -> None:
        """Limits the link's speed, in each direction separately. None lifts the limit."""
        if mbit_per_s is None and not self._is_limited:
            return
        bucket = f"tbf rate {mbit_per_s}mbit burst 32kb latency {_QUEUE_MS}ms".split()
        action, queue = ("delete", []) if mbit_per_s is None else ("replace", bucket)
        for namespace, device in ((self.namespace, self._device), (self._switches, self._port)):
            within = ("-n", namespace) if namespace else ()
            commands.run(("tc", *within, "qdisc", action, "dev", device, "root", *queue))
        self._is_limited = mbit_per_s is not None

    def delay(self, round_trip_s: float) -> None:
        """Adds `round_trip_s` to the host's round trips, half in each direction. 0 ends that."""
        if self._line is not None:
            self._plug_into(self._bridge)
            line, self._line = self._line, None
            line.close()
        if round_trip_s:
            bridge = f"delay{self._number}"
            self._line = DelayLine(self._switches, bridge, self._bridge, round_trip_s / 2)
            self._line.open()
            self._plug_into(bridge)

    def heal(self) -> None:
        """Ends the link's limit and its delay."""
        self.limit(None)
        self.delay(0)

    def stop_delay_line(self) -> None:
        """Ends the processes that delay the link, because the network is being removed."""
        if self._line is not None:
            self._line.stop()

    def traffic(self) -> Traffic:
        """Returns the bytes that the host has received and sent since it booted."""
        shown = commands.run(("ip", "-n", self._switches, "-j", "-s", "link", "show", self._port))
        port = json.loads(shown)[0]["stats64"]
        return Traffic(received=port["tx"]["bytes"], sent=port["rx"]["bytes"])

    def _plug_into(self, bridge: str) -> None:
        commands.run_ip(self._switches, f"link set {self._port} master {bridge} up")
