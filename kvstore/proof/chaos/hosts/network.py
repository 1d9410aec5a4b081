"""A network of hosts on this machine, which can lose, cut, throttle and delay their packets.

```
this machine                  kvchaos-PID-hub         kvchaos-PID-n1, -n2, ...
kvchaos-PID, .254  --veth--   bridges       --veth--  eth0, .1, .2, ...
```

The bridges have their own namespace, because the machine's forwarding rules (Docker's, for example)
would otherwise apply to their traffic. The machine's namespace gets only one link and its route,
and no host has a route out. Each zone is a bridge, with a delay line to the core bridge.
"""

import os
import shutil
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from tempfile import gettempdir
from typing import Final, Self

from kvstore.errors import InvariantViolation, Unavailable
from kvstore.proof.chaos import commands
from kvstore.proof.chaos.hosts import names
from kvstore.proof.chaos.hosts.delay_line import DelayLine
from kvstore.proof.chaos.hosts.filters import PacketFilter, filtering_host, ruleset
from kvstore.proof.chaos.hosts.host import Host
from kvstore.proof.chaos.mesh import CLIENTS, SenderReceiver, both_ways

_CORE: Final = "core"
_NUMBER_OF_CLIENTS: Final = 254
_LOCK_WAIT_S: Final = 5
_DATAGRAMS_QUEUED_MAX: Final = 4096
"""For the sockets of delay lines. The kernel's default of 10 loses packets in every burst."""


class HostNetwork:
    """Hosts with a TCP stack each. This machine is one of them, under the name CLIENTS.

    ```
    with HostNetwork() as network:
        n1, n2 = network.add_host("n1"), network.add_host("n2")
        n1.limit(10)
        network.add_filter(loss(0.2), network.links_of("n2"))
    ```

    A process can have only one at a time, because all names are derived from its pid. It is not
    thread-safe. Methods raise Unavailable if they fail.
    """

    def __init__(
        self,
        *,
        zones: Sequence[str] = (),
        round_trip_s: float = 0.0,
        notify: Callable[[str], None] = lambda _sentence: None,
    ) -> None:
        """`round_trip_s` is the round trip between two `zones`. This machine is in the first.

        `notify` receives a notice for each killed run whose leftovers are removed.
        """
        self.hosts: Final[dict[str, Host]] = {}
        self._zones = tuple(zones)
        self._round_trip_s = round_trip_s
        self._notify = notify
        self._pid = os.getpid()
        self._switches = names.namespace_name(self._pid, "hub")
        self._subnet: IPv4Network | None = None
        self._zone_lines: dict[str, DelayLine] = {}
        self._filters: list[tuple[SenderReceiver, PacketFilter]] = []

    def __enter__(self) -> Self:
        try:
            self.open()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_problem: object) -> None:
        self.close()

    def open(self) -> None:
        """Removes the leftovers of dead runs, builds the switches, and connects this machine."""
        self._remove_leftovers()
        # Set first, so that `close` can remove a partial network.
        self._subnet = names.free_subnet(commands.routes(), self._pid)
        commands.run(("ip", "netns", "add", self._switches))
        commands.run_ip(self._switches, f"link add {_CORE} up type bridge")
        setting = f"echo {_DATAGRAMS_QUEUED_MAX} >/proc/sys/net/unix/max_dgram_qlen"
        with suppress(Unavailable):  # In a container, /proc/sys may be read-only.
            commands.run((*commands.namespace_exec_prefix(self._switches), "sh", "-c", setting))
        for number, zone in enumerate(self._zones if self._round_trip_s else ()):
            # A round trip between two zones crosses each of their lines twice.
            line = DelayLine(self._switches, f"zone{number}", _CORE, self._round_trip_s / 4)
            self._zone_lines[zone] = line
            line.open()
        self._connect(CLIENTS, _NUMBER_OF_CLIENTS, None, names.link_name(self._pid), None)

    def close(self) -> None:
        """Kills all processes on the hosts, and removes the network."""
        if self._subnet is None:
            return
        self._subnet = None
        for host in self.hosts.values():
            host.stop_delay_line()
        for line in self._zone_lines.values():
            line.stop()
        remove_network(self._pid)

    def add_host(self, name: str, zone: str | None = None) -> Host:
        """Boots a new host in `zone`, by default in that of this machine."""
        namespace = names.namespace_name(self._pid, name)
        return self._connect(name, len(self.hosts), namespace, "eth0", zone)

    def links_of(self, name: str) -> list[SenderReceiver]:
        """Returns both directions between the host `name` and every other host."""
        return [pair for other in self.hosts if other != name for pair in both_ways(name, other)]

    def add_filter(self, packet_filter: PacketFilter, pairs: Iterable[SenderReceiver]) -> None:
        """Applies `packet_filter` to the packets from the sender to the receiver of each pair."""
        self._set_filters([*self._filters, *((pair, packet_filter) for pair in pairs)])

    def remove_filters(
        self, pairs: Sequence[SenderReceiver] | None = None, only: PacketFilter | None = None
    ) -> None:
        """Removes the filters, or `only` one, from these directions, or from all."""
        self._set_filters(
            (pair, packet_filter)
            for pair, packet_filter in self._filters
            if (pairs is not None and pair not in pairs) or only not in (None, packet_filter)
        )

    def vanish(self, name: str) -> None:
        """Cuts a host's power: its processes die, and its peers hear nothing about that."""
        self.hosts[name].power_off()

    def bring_back(self, name: str) -> None:
        """Boots a host that has vanished. It has its old address, and no processes."""
        self.hosts[name].boot()
        self._install_filters(name)

    def heal(self) -> None:
        """Removes all filters, limits and delays, except the delays between zones."""
        self.remove_filters()
        for host in self.hosts.values():
            host.heal()

    def _connect(
        self, name: str, number: int, namespace: str | None, device: str, zone: str | None
    ) -> Host:
        if self._subnet is None:
            raise InvariantViolation("the network is used before it is open, or after its end")
        bridge = self._zone_lines[zone or self._zones[0]].bridge if self._zone_lines else _CORE
        host = self.hosts[name] = Host(
            name,
            IPv4Interface(f"{self._subnet[number]}/{names.SUBNET_BITS}"),
            namespace=namespace,
            device=device,
            switches=self._switches,
            bridge=bridge,
        )
        host.boot()
        return host

    def _set_filters(self, filters: Iterable[tuple[SenderReceiver, PacketFilter]]) -> None:
        before, self._filters = self._filters, list(dict.fromkeys(filters))
        changed = set(before).symmetric_difference(self._filters)
        for name in sorted({filtering_host(pair) for pair, _filter in changed}):
            self._install_filters(name)

    def _install_filters(self, name: str) -> None:
        host = self.hosts[name]
        if host.is_up and host.namespace is not None:
            addresses = {each.name: each.address for each in self.hosts.values()}
            commands.run(
                (*host.command_prefix, "iptables-restore", "-w", str(_LOCK_WAIT_S)),
                ruleset(name, self._filters, addresses),
            )

    def _remove_leftovers(self) -> None:
        # This process has created nothing yet, so anything with its pid is from an earlier run.
        for each in _find_leftovers():
            if each.pid == self._pid or not commands.is_running(each.pid):
                with suppress(Unavailable):  # Another run may be removing them too.
                    _remove_all([each])
                    self._notify(
                        f"a run that was killed (pid {each.pid}) left its network behind, perhaps"
                        " with nodes in it; they have been removed"
                    )


def remove_network(pid: int) -> None:
    """Removes the network that process `pid` has built, if any. Raises Unavailable."""
    _remove_all([each for each in _find_leftovers() if each.pid == pid])


def _find_leftovers() -> list[names.RunLeftovers]:
    """Returns the namespaces and links of all networks on this machine, grouped by process."""
    return names.group_leftovers(commands.namespaces(), commands.links())


def _remove_all(found: Sequence[names.RunLeftovers]) -> None:
    """Kills the processes in the given networks, and removes their namespaces, links and files.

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
        for folder in Path(gettempdir()).glob(names.namespace_name(each.pid, "*")):  # delay lines
            shutil.rmtree(folder, ignore_errors=True)
    if first is not None:
        raise first
