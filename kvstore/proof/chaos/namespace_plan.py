"""Plans the commands that build, break and remove a network of namespaces. Runs nothing.

```
tool's own namespace          kvchaos-PID-hub         kvchaos-PID-n1, -n2, ...
kvchaos-PID, .254  --veth--   bridge "hub"  --veth--  eth0, .1, .2, ...
```

The bridge has its own namespace, because the machine's forwarding rules (Docker's, for example)
would otherwise apply to its traffic. The machine's namespace gets only one link and its route.
Everything can be found again by its name.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Any, Final

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.mesh import CLIENTS, SenderReceiver

CommandLine = tuple[str, ...]

_PREFIX: Final = "kvchaos-"
"""With a seven-digit pid, a link name reaches its limit of 15 characters."""
_HUB: Final = "hub"
_SUBNET_BITS: Final = 24
_ROUTE_BITS_MIN: Final = 8
"""A wider route is in effect a default route (VPNs use 0.0.0.0/1), and is no conflict."""
_BLOCKS: Final = tuple(map(IPv4Network, ("10.215.0.0/16", "172.31.0.0/16", "192.168.0.0/16")))
_HOST_OF_CLIENTS: Final = 254
_LOCK_WAIT_S: Final = 5
_DROP: Final = ("-j", "DROP")
_RESET: Final = (
    # Skip RST packets: rejecting one would drop it before it takes effect.
    *("-p", "tcp", "!", "--tcp-flags", "RST", "RST"),
    *("-j", "REJECT", "--reject-with", "tcp-reset"),
)


@dataclass(frozen=True, slots=True)
class IptablesRule:
    """One iptables rule in a node's namespace."""

    node: str
    match: tuple[str, str]
    """The chain, and the option that names the other side."""
    address: str
    action: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NetworkPlan:
    """Generates the `ip` and `iptables` commands for the network namespaces of one chaos run.

    Names are derived from the run's `pid`, and addresses from the /24 `subnet`.
    """

    pid: int
    nodes: tuple[str, ...]
    subnet: IPv4Network

    @property
    def link(self) -> str:
        """The name of the veth interface that connects this process's namespace to the bridge."""
        return f"{_PREFIX}{self.pid}"

    def namespace(self, name: str) -> str:
        """Returns the name of the network namespace of a node or of the bridge."""
        return f"{_PREFIX}{self.pid}-{name}"

    def address(self, name: str) -> str:
        """Returns the IP address of a node or of the clients."""
        number = _HOST_OF_CLIENTS if name == CLIENTS else 1 + self.nodes.index(name)
        return str(self.subnet[number])

    def setup_commands(self) -> Iterator[CommandLine]:
        """Yields the commands that build the network, without any faults."""
        hub = self.namespace(_HUB)
        yield ("ip", "netns", "add", hub)
        yield ("ip", "-n", hub, "link", "add", _HUB, "type", "bridge")
        yield ("ip", "-n", hub, "link", "set", _HUB, "up")
        for node in self.nodes:
            own = self.namespace(node)
            yield ("ip", "netns", "add", own)
            yield _veth(("eth0", "netns", own), (node, "netns", hub))
            yield ("ip", "-n", hub, "link", "set", node, "master", _HUB, "up")
            yield ("ip", "-n", own, "address", "add", self._cidr_address(node), "dev", "eth0")
            yield ("ip", "-n", own, "link", "set", "lo", "up")
            yield ("ip", "-n", own, "link", "set", "eth0", "up")
        yield _veth((self.link,), (CLIENTS, "netns", hub))
        yield ("ip", "-n", hub, "link", "set", CLIENTS, "master", _HUB, "up")
        yield ("ip", "address", "add", self._cidr_address(CLIENTS), "dev", self.link)
        yield ("ip", "link", "set", self.link, "up")

    def drop_rules(self, pairs: Iterable[SenderReceiver]) -> list[IptablesRule]:
        """Returns the iptables rules that drop packets from sender to receiver for each pair.

        Packets are normally dropped at the receiver. Packets to the clients are dropped at the
        sender instead, so that the chaos tool's own namespace needs no rules.
        """
        return [self._rule(pair, _DROP) for pair in pairs]

    def reset_rules(self, one: str, other: str) -> list[IptablesRule]:
        """Returns the iptables rule that resets TCP connections between `one` and `other`.

        A single rule on one node is enough: it answers packets with a TCP reset, and the kernel
        on the other side then closes its end.
        """
        pair = (one, other) if other != CLIENTS else (other, one)
        return [self._rule(pair, _RESET)]

    def add_command(self, rule_group: Sequence[IptablesRule]) -> CommandLine:
        """Returns a command that adds, all or nothing, rules that differ only in their address."""
        return self._iptables("-A", rule_group)

    def delete_command(self, rule_group: Sequence[IptablesRule]) -> CommandLine:
        """Returns the iptables command that deletes the rules in `rule_group`.

        The rules must be identical except for their address.
        """
        return self._iptables("-D", rule_group)

    def _rule(self, pair: SenderReceiver, action: tuple[str, ...]) -> IptablesRule:
        sender, receiver = pair
        if receiver == CLIENTS:
            return IptablesRule(sender, ("OUTPUT", "-d"), self.address(CLIENTS), action)
        return IptablesRule(receiver, ("INPUT", "-s"), self.address(sender), action)

    def _iptables(self, operation: str, rule_group: Sequence[IptablesRule]) -> CommandLine:
        first = rule_group[0]
        chain, option = first.match
        return (
            *("ip", "netns", "exec", self.namespace(first.node)),
            *("iptables", "-w", str(_LOCK_WAIT_S), operation, chain),
            *(option, ",".join(rule.address for rule in rule_group), *first.action),
        )

    def _cidr_address(self, name: str) -> str:
        return f"{self.address(name)}/{_SUBNET_BITS}"


def _veth(one: CommandLine, other: CommandLine) -> CommandLine:
    return ("ip", "link", "add", *one, "type", "veth", "peer", "name", *other)


def group_rules(rules: Iterable[IptablesRule]) -> list[list[IptablesRule]]:
    """Groups the rules that differ only in their address, and so can share one command."""
    groups: dict[tuple[object, ...], list[IptablesRule]] = {}
    for rule in rules:
        groups.setdefault((rule.node, rule.match, rule.action), []).append(rule)
    return list(groups.values())


@dataclass(frozen=True, slots=True)
class RunLeftovers:
    """The namespaces and links that one chaos run has left behind."""

    pid: int
    namespaces: tuple[str, ...]
    links: tuple[str, ...]

    def cleanup_commands(self) -> list[CommandLine]:
        """Returns the commands that remove these namespaces and links.

        A namespace and its links disappear once no process is left in it.
        """
        return [
            *(("ip", "link", "delete", link) for link in self.links),
            *(("ip", "netns", "delete", namespace) for namespace in self.namespaces),
        ]


def group_leftovers(namespaces: Iterable[str], links: Iterable[str]) -> list[RunLeftovers]:
    """Returns the namespaces and links that belong to chaos runs, grouped by run."""
    found: dict[int, tuple[list[str], list[str]]] = {}
    for index, names in enumerate((namespaces, links)):
        for name in names:
            pid = _pid_of(name)
            if pid is not None:
                found.setdefault(pid, ([], []))[index].append(name)
    return [RunLeftovers(pid, tuple(n), tuple(ls)) for pid, (n, ls) in sorted(found.items())]


def _pid_of(name: str) -> int | None:
    """Returns the pid of the run that `name` belongs to, or None if it is not one of ours."""
    pid = name.removeprefix(_PREFIX).partition("-")[0]
    is_ours = name.startswith(_PREFIX) and pid.isascii() and pid.isdecimal()
    return int(pid) if is_ours else None


def free_subnet(routes: Iterable[Mapping[str, Any]], pid: int) -> IPv4Network:
    """Returns a private /24 that overlaps none of `routes`, as `ip -j route` lists them.

    Different pids usually get different subnets, so that runs can start at the same time. Raises
    ConfigurationError if none is free.
    """
    taken = [network for route in routes if (network := _network_of(route)) is not None]
    for block in _BLOCKS:
        subnets = list(block.subnets(new_prefix=_SUBNET_BITS))
        first = pid % len(subnets)
        for subnet in subnets[first:] + subnets[:first]:
            if not any(subnet.overlaps(network) for network in taken):
                return subnet
    raise ConfigurationError(
        "no private /24 is free for --network namespaces: every one that was tried is in a route of"
        " this machine (see `ip route show table all`); use --network proxy"
    )


def _network_of(route: Mapping[str, Any]) -> IPv4Network | None:
    """Returns the destination of a route, or None for a default route."""
    to = str(route.get("dst", "default"))
    if to == "default":
        return None
    network = IPv4Network(to, strict=False)
    return network if network.prefixlen >= _ROUTE_BITS_MIN else None
