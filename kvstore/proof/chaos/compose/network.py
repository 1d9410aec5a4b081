"""Plans the one network of a run, and checks that no node has a peer outside it."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address, ip_network
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.compose.engine import Subnet
from kvstore.proof.chaos.compose.nodes import NodeService, ServeSettings
from kvstore.proof.chaos.compose.users_file import Settings, UsersFile

Address = IPv4Address | IPv6Address

_LOOPBACK: Final = re.compile(r"127\.[\d.]+|localhost|::1")
_IMAGE_PORT: Final = "7001"
_PREFIX_BITS: Final = {4: 24, 6: 64}


@dataclass(frozen=True, slots=True)
class Attachment:
    """The place of a node in the run's network."""

    addresses: tuple[Address, ...]
    """One for each subnet of the network."""
    names: tuple[str, ...]
    port: str
    """The port on which the node listens."""

    def service_settings(self) -> Settings:
        """Returns the network's entry in the node's service."""
        addresses = {f"ipv{each.version}_address": str(each) for each in self.addresses}
        return {**addresses, "aliases": list(self.names)}

    def connect_options(self) -> list[str]:
        """Returns the options of `docker network connect` that put the node back in its place."""
        addresses = [f"--ip{'6' if each.version == 6 else ''}={each}" for each in self.addresses]
        return [*addresses, *(f"--alias={name}" for name in self.names)]


class RunNetwork:
    """A new network, on which the nodes keep their names and the addresses in their settings.

    Every node gets a fixed address, so that it returns to the same one after a fault.
    """

    def __init__(
        self,
        file: UsersFile,
        nodes: Mapping[str, NodeService],
        free: IPv4Network,
        in_use: Sequence[Subnet],
    ) -> None:
        """Uses the subnet `free`, unless the nodes' settings need another.

        Raises ConfigurationError if that one is `in_use`, or if a node has a peer outside.
        """
        self._path = file.path
        fixed = _needed_addresses(file, nodes)
        subnets: dict[int, Subnet] = {4: free}
        subnets |= {subnet.version: subnet for _node, _address, subnet in fixed}
        self._subnets = list(subnets.values())
        if any(each.overlaps(other) for each in self._subnets for other in in_use):
            raise ConfigurationError(
                f"the nodes of {file.path} have fixed addresses in {self._subnets[-1]}, which is in"
                " use: let the nodes find each other by their services' names, write the addresses"
                " as ${KVSTORE_NET}.11 and so on, or take your cluster down"
            )
        addresses = [_assign(subnet, list(nodes), fixed) for subnet in self._subnets]
        self.attachments: Final = {
            node: Attachment(tuple([by[node] for by in addresses]), _names_of(each), _port_of(each))
            for node, each in nodes.items()
        }
        for each in nodes.values():
            self.check_peers(each.settings)

    def check_peers(self, settings: ServeSettings) -> None:
        """Raises ConfigurationError if a node with `settings` would connect to another network."""
        inside = {
            str(host).lower()
            for each in self.attachments.values()
            for host in (*each.names, *each.addresses)
        }
        for peer in settings.peers:
            is_itself = len(self.attachments) == 1 and _LOOPBACK.fullmatch(_host_of(peer))
            if _host_of(peer) not in inside and not is_itself:
                raise ConfigurationError(
                    f"node {settings.node_id} has the peer {peer}, which is no initial node on a"
                    f" network of {self._path}, so the run could join your cluster: name each peer"
                    " by its service or its ipv4_address"
                )

    def network_settings(self) -> Settings:
        """Returns the network's entry in the run's project."""
        subnets = [{"subnet": str(each)} for each in self._subnets]
        return {"ipam": {"config": subnets}, "enable_ipv6": len(subnets) > 1}

    def host_entries(self) -> list[str]:
        """Returns the nodes' `extra_hosts`.

        Docker passes the name of a stopped container on to the machine's DNS server, which may know
        one of the user's machines by that name.
        """
        attachments = self.attachments.values()
        return [f"{name}:{each.addresses[0]}" for each in attachments for name in each.names]


def _needed_addresses(
    file: UsersFile, nodes: Mapping[str, NodeService]
) -> list[tuple[str, Address, Subnet]]:
    """Returns the fixed addresses that any node's settings name, with their nodes and subnets."""
    settings = [each.settings for each in nodes.values()]
    named = {_host_of(address) for each in settings for address in (each.listen, *each.peers)}
    return [
        (node, address, _subnet_around(address, file.section("networks").get(network, {})))
        for node, each in nodes.items()
        for network, address in _fixed_addresses(each.service)
        if str(address) in named
    ]


def _fixed_addresses(service: Settings) -> Iterator[tuple[str, Address]]:
    for network, entry in _networks_of(service).items():
        for key in ("ipv4_address", "ipv6_address"):
            if entry.get(key):
                try:
                    yield network, ip_address(entry[key])
                except ValueError as problem:
                    raise ConfigurationError(f"{key}: {problem}") from problem


def _subnet_around(address: Address, network: Settings) -> Subnet:
    pools = (network.get("ipam") or {}).get("config") or ()
    subnets = [ip_network(pool["subnet"], strict=False) for pool in pools if "subnet" in pool]
    usual = ip_network((address, _PREFIX_BITS[address.version]), strict=False)
    return next((each for each in subnets if address in each), usual)


def _assign(
    subnet: Subnet, nodes: Sequence[str], fixed: Sequence[tuple[str, Address, Subnet]]
) -> dict[str, Address]:
    """Gives each node an address in `subnet`: its `fixed` one, or else one from the upper end."""
    kept = {node: address for node, address, _subnet in fixed if address in subnet}
    upper = (subnet[-offset] for offset in range(2, subnet.num_addresses))
    spare = (each for each in upper if each not in kept.values())
    return {node: kept.get(node) or next(spare) for node in nodes}


def _networks_of(service: Settings) -> dict[str, Settings]:
    return {name: entry or {} for name, entry in (service.get("networks") or {}).items()}


def _names_of(node: NodeService) -> tuple[str, ...]:
    """Returns the names by which the user's other containers reach `node`."""
    names = [node.name, node.service.get("container_name"), node.service.get("hostname")]
    for entry in _networks_of(node.service).values():
        names += entry.get("aliases") or ()
    return tuple(dict.fromkeys(filter(None, names)))


def _port_of(node: NodeService) -> str:
    # An address on loopback is that of a published port, which says nothing about the container.
    is_published = _LOOPBACK.fullmatch(_host_of(node.address))
    address = node.settings.listen or (_IMAGE_PORT if is_published else node.address)
    return address.rpartition(":")[2]


def _host_of(address: str) -> str:
    return address.rpartition(":")[0].strip("[]").lower()
