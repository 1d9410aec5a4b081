"""The names and addresses of a network of hosts. Runs nothing.

Every name contains the pid of the process that built the network, so that a later run can find and
remove what a killed run has left behind.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from ipaddress import IPv4Network
from typing import Any, Final

from kvstore.errors import ConfigurationError

CommandLine = tuple[str, ...]

SUBNET_BITS: Final = 24
_PREFIX: Final = "kvchaos-"
"""With a seven-digit pid, a link name reaches its limit of 15 characters."""
_ROUTE_BITS_MIN: Final = 8
"""A wider route is in effect a default route (VPNs use 0.0.0.0/1), and is no conflict."""
_BLOCKS: Final = tuple(map(IPv4Network, ("10.215.0.0/16", "172.31.0.0/16", "192.168.0.0/16")))


def link_name(pid: int) -> str:
    """Returns the name of the interface that connects this machine to the network of `pid`."""
    return f"{_PREFIX}{pid}"


def namespace_name(pid: int, name: str) -> str:
    """Returns the name of the network namespace of a host, or of the switches."""
    return f"{_PREFIX}{pid}-{name}"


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
    taken = [network for route in routes if (network := network_of_route(route)) is not None]
    for block in _BLOCKS:
        subnets = list(block.subnets(new_prefix=SUBNET_BITS))
        first = pid % len(subnets)
        for subnet in subnets[first:] + subnets[:first]:
            if not any(subnet.overlaps(network) for network in taken):
                return subnet
    raise ConfigurationError(
        "no private /24 is free: every one that was tried is in a route of this machine (see"
        " `ip route show table all`); use --network proxy, without --compose"
    )


def network_of_route(route: Mapping[str, Any]) -> IPv4Network | None:
    """Returns the destination of a route, or None for a default route."""
    to = str(route.get("dst", "default"))
    if to == "default":
        return None
    network = IPv4Network(to, strict=False)
    return network if network.prefixlen >= _ROUTE_BITS_MIN else None
