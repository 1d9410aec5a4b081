"""Finds out whether nodes of release 0.2.0 require authentication.

Their status response does not say, so they are probed with an anonymous call.
"""

from __future__ import annotations

import asyncio
from typing import Final

from kvstore.client.transport.channel import STATUS, call_once
from kvstore.cluster.errors import NODES_DIFFER, STALE_USERS
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.levels import VERSIONED_RULES
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.node.dependencies import NodeDependencies
from kvstore.node.peers import Peers
from kvstore.security.login import forwarding_login

_TIMEOUT_S: Final = 1.0
_PROBE_INTERVAL_S: Final = 1.0


async def requires_auth(dependencies: NodeDependencies, address: str) -> bool | None:
    """Returns whether the node at `address` refuses anonymous calls; None if it does not
    respond."""
    if dependencies.open_channel_for is None:
        return None
    try:
        await call_once(
            dependencies.open_channel_for(forwarding_login(""))(address),
            STATUS,
            pb.StatusRequest(),
            _TIMEOUT_S,
        )
    except CallFailed as error:
        is_refused = error.code is Code.UNAUTHENTICATED or STALE_USERS in error.details
        return True if is_refused else None
    return False


class LegacyAuthProbe:
    """Finds and warns of peers of release 0.2.0 that run without authentication.

    Unlike newer nodes, they do not inherit `--auth` from the cluster.
    """

    def __init__(self, dependencies: NodeDependencies, peers: Peers) -> None:
        self._dependencies = dependencies
        self._peers = peers
        self._results: dict[ReplicaId, tuple[int, bool]] = {}
        """For each peer that has responded: its process id, and whether it requires users."""

    async def run(self) -> None:
        """Probes each older peer once, and again whenever that peer restarts."""
        while True:
            await asyncio.sleep(_PROBE_INTERVAL_S)
            for replica, (process, address) in self._legacy_peers().items():
                if replica not in self._results or self._results[replica][0] != process:
                    is_required = await requires_auth(self._dependencies, address)
                    if is_required is not None:
                        self._results[replica] = process, is_required

    def warnings(self) -> list[str]:
        """Returns a warning for each older peer that serves anonymous callers."""
        return [
            f"{NODES_DIFFER} --auth: the node at {address} runs an older release, and serves its"
            " keys to anybody. Restart it with --auth on"
            for replica, (process, address) in self._legacy_peers().items()
            if self._results.get(replica) == (process, False)
        ]

    def _legacy_peers(self) -> dict[ReplicaId, tuple[int, str]]:
        """Returns the peers that run release 0.2.0, each with its process id and address.

        The process id is the random number from the peer's handshake.
        """
        handshakes = self._peers.handshakes
        if all(handshake.level >= VERSIONED_RULES for handshake in handshakes.values()):
            return {}
        return {
            replica: (handshakes[replica].process, address)
            for replica, address in self._peers.addresses().items()
            if replica in handshakes and handshakes[replica].level < VERSIONED_RULES
        }
