"""Remembers which node a name last led to, so that connections outlive an outage of DNS."""

import zlib
from collections.abc import Collection
from typing import Final

_NAMES_MAX: Final = 1024
_NODES_PER_NAME_MAX: Final = 16

Sighting = tuple[str, int]
"""An IP address, and the identity that the node there has announced (`Setting.IDENTITY`)."""


def identity_checksum(identity: str) -> int:
    """Returns the `Setting.IDENTITY` of the node with the `identity` "CLUSTER_ID/NODE_ID"."""
    return zlib.crc32(identity.encode()) or 1


class KnownAddresses:
    """The nodes that were reached at each "host:port". Threads may share it without a lock, because
    a lost update only costs a fallback."""

    def __init__(self) -> None:
        self._sightings: dict[str, tuple[Sighting, ...]] = {}

    def of(self, address: str) -> tuple[Sighting, ...]:
        """Returns the nodes that were reached at `address`, the latest first."""
        return self._sightings.get(address, ())

    def record(self, address: str, sighting: Sighting) -> None:
        """Records a connection to `address`."""
        if len(self._sightings) >= _NAMES_MAX and address not in self._sightings:
            self._sightings.clear()
        others = [each for each in self.of(address) if each != sighting]
        self._sightings[address] = (sighting, *others)[:_NODES_PER_NAME_MAX]

    def keep_only(self, address: str, ips: Collection[str]) -> None:
        """Forgets the IP addresses that a lookup of the name in `address` no longer returns."""
        if known := self.of(address):
            self._sightings[address] = tuple(each for each in known if each[0] in ips)
