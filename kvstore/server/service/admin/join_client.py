"""The client side of joining and rejoining a cluster.

A node asks all nodes that it knows, and retries until the meta group assigns it a replica id or
refuses. Until then the node takes no part in the cluster.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Any, Final

import structlog
from google.protobuf.message import Message

from kvstore.client.transport.channel import OpenChannel
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.lineage import Lineage, continues
from kvstore.cluster.partition.map import ClusterMap, InvalidMap
from kvstore.errors import ConfigurationError
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.net.wire.map import map_from_wire

_CONNECT_TIMEOUT_S: Final = 1.0
_RESPONSE_TIMEOUT_S: Final = 5.0
_RETRY_INTERVAL_S: Final = 0.5
_LOG_INTERVAL_S: Final = 30.0
"""How often a node logs that it is still waiting."""

_log = structlog.get_logger("kvstore.node")


@dataclass(frozen=True, slots=True)
class AssignedIdentity:
    """The identity that a cluster has assigned to a node, and what the node needs to start."""

    cluster_id: str
    replica: ReplicaId
    members: dict[ReplicaId, str]
    """The addresses of all nodes, including this one."""
    level: int = 0
    """The feature level of the cluster."""


@dataclass(frozen=True, slots=True)
class Origin:
    """The cluster from which a node's present data come. The default is a node without data."""

    cluster_id: str | None = None
    lineage: Lineage = ()

    def is_continued_by(self, cluster_map: ClusterMap) -> bool:
        """Returns whether `cluster_map` belongs to the same cluster, and has missed none of the
        recoveries that the data have been through."""
        is_same = self.cluster_id in (None, cluster_map.cluster_id)
        return is_same and continues(cluster_map.lineage, self.lineage)


class JoinPauses:
    """The pauses between a node's attempts to get a replica id, with their lines in the log."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._logged = ""
        self._logged_at_s = 0.0

    async def wait(self, reason: str) -> None:
        """Pauses. Logs `reason` if it is new, and otherwise only now and then."""
        now_s = asyncio.get_running_loop().time()
        if reason != self._logged or now_s - self._logged_at_s >= _LOG_INTERVAL_S:
            _log.warning("waiting for the cluster to assign a replica id", why=reason)
            self._logged, self._logged_at_s = reason, now_s
        await asyncio.sleep(_RETRY_INTERVAL_S * self._random.uniform(0.5, 1.5))


class JoinRequester:
    """Sends a Join or Rejoin request to the known nodes, until the cluster accepts or refuses it.

    A successful response has a replica id and a cluster map that contains it.
    """

    def __init__(
        self,
        method: Method[Any, Any],
        request: Message,
        open_channel: OpenChannel,
        refusal_prefix: str,
        origin: Origin,
    ) -> None:
        """`refusal_prefix` starts the error message if the cluster refuses. The node gives up its
        data once it is admitted, so only a cluster that continues their `origin` may admit it."""
        self._origin = origin
        self._method = method
        self._request = request
        self._open_channel = open_channel
        self._refusal_prefix = refusal_prefix

    async def request_until_decided(
        self, endpoints: Sequence[str], random: Random
    ) -> AssignedIdentity:
        """Tries `endpoints` in random order, again and again, and returns the identity that the
        cluster assigns to this node. Raises ConfigurationError if the cluster refuses."""
        pauses = JoinPauses(random)
        while isinstance(result := await self.request(endpoints, random), str):
            await pauses.wait(result)
        return result

    async def request(self, endpoints: Sequence[str], random: Random) -> AssignedIdentity | str:
        """Tries each of `endpoints` once, in random order. Returns the assigned identity, or the
        reasons why there is none yet. Raises ConfigurationError if the cluster refuses."""
        problems: list[str] = []
        for endpoint in random.sample(endpoints, len(endpoints)):
            result = await self._request_once(endpoint)
            if isinstance(result, AssignedIdentity):
                return result
            problems.append(f"{endpoint}: {result}")
        return "; ".join(sorted(problems))

    async def _request_once(self, endpoint: str) -> AssignedIdentity | str:
        """Sends the request to `endpoint`. Returns the assigned identity, or the reason why there
        is none yet. Raises ConfigurationError if the cluster refuses."""
        channel = self._open_channel(endpoint)
        try:
            if not await channel.connected(_CONNECT_TIMEOUT_S):
                return "cannot be reached"
            response = await channel.call(self._method, self._request, _RESPONSE_TIMEOUT_S)
            cluster_map = map_from_wire(response.map)
        except CallFailed as error:
            if error.code is Code.FAILED_PRECONDITION:
                raise ConfigurationError(f"{self._refusal_prefix}: {error.details}") from None
            return error.details
        except InvalidMap as problem:
            return str(problem)
        finally:
            await channel.close()
        if not self._origin.is_continued_by(cluster_map):
            return "belongs to another cluster, or has missed a recovery of this one"
        members = {node.replica: node.address for node in cluster_map.nodes}
        replica = ReplicaId(response.replica_id)
        return AssignedIdentity(cluster_map.cluster_id, replica, members, cluster_map.level)
