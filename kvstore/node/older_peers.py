"""Probes whether nodes of release 0.2.0 require authentication, which their status omits."""

from __future__ import annotations

import asyncio
from typing import Final

from kvstore.client.transport.channel import STATUS, call_once
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.levels import VERSIONED_RULES
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.node.peers import Peers
from kvstore.node.seams import Seams
from kvstore.security.requirements import NODES_DIFFER

_TIMEOUT_S: Final = 1.0
_LOOK_S: Final = 1.0
_USERS_UNKNOWN: Final = "may not know the cluster's newest users"
"""Part of the error that a node cut off from its peers returns instead of UNAUTHENTICATED."""


async def requires_users(seams: Seams, address: str) -> bool | None:
    """Returns whether the node at `address` refuses anonymous calls; None if it does not
    respond."""
    if seams.open_channel_for is None:
        return None
    try:
        await call_once(seams.open_channel_for("")(address), STATUS, pb.StatusRequest(), _TIMEOUT_S)
    except CallFailed as error:
        is_refused = error.code is Code.UNAUTHENTICATED or _USERS_UNKNOWN in error.details
        return True if is_refused else None
    return False


class OlderPeers:
    """Finds and warns of peers of release 0.2.0 that run without authentication.

    Unlike newer nodes, they do not inherit `--auth` from the cluster.
    """

    def __init__(self, seams: Seams, peers: Peers) -> None:
        self._seams = seams
        self._peers = peers
        self._found: dict[ReplicaId, tuple[int, bool]] = {}
        """For each peer that has responded: its process id, and whether it requires users."""

    async def run(self) -> None:
        """Probes each older peer once, and again whenever that peer restarts."""
        while True:
            await asyncio.sleep(_LOOK_S)
            for replica, (process, address) in self._older().items():
                if replica not in self._found or self._found[replica][0] != process:
                    answer = await requires_users(self._seams, address)
                    if answer is not None:
                        self._found[replica] = process, answer

    def warnings(self) -> list[str]:
        """Returns a warning for each older peer that serves anonymous callers."""
        return [
            f"{NODES_DIFFER} --auth: the node at {address} runs an older release, and serves its"
            " keys to anybody. Restart it with --auth on"
            for replica, (process, address) in self._older().items()
            if self._found.get(replica) == (process, False)
        ]

    def _older(self) -> dict[ReplicaId, tuple[int, str]]:
        """Returns the random process id and the address of each peer of release 0.2.0."""
        met = self._peers.met
        if all(said.level >= VERSIONED_RULES for said in met.values()):
            return {}
        return {
            replica: (met[replica].process, address)
            for replica, address in self._peers.addresses().items()
            if replica in met and met[replica].level < VERSIONED_RULES
        }
