"""Makes prefixes read-only, lifts them, and lists them.

Each partition keeps its own list, so a call that fails may leave a prefix read-only in only some
partitions. Setting or lifting the prefix again repairs that. Prefixes and owners are full keys: the
prefix of a derived client is not added.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from copy import deepcopy
from functools import partial
from itertools import count
from typing import Any, Final

from kvstore.client.admin.leaders import POLL_S, AdminCall
from kvstore.client.admin.status import prefixes_from_wire
from kvstore.client.base import ClientBase
from kvstore.client.outcomes import gather_outcomes
from kvstore.client.transport.retry import AttemptFailure
from kvstore.cluster.levels import READ_ONLY_PREFIXES
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.read_only import REASON_BYTES_MAX, ReadOnlyPrefix
from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method

__all__ = ["ReadOnlyPrefix", "lift_read_only", "read_only_prefixes", "set_read_only"]

READ_ONLY: Final = Method(pb.ReadOnlyRequest, pb.ReadOnlyResponse)
_ROUND_S_MAX: Final = 1.5
"""How long to wait for a node, before all nodes are asked again: its partitions may have new
leaders by then."""
_INTENTS_POLL_S: Final = 0.02


async def set_read_only(
    client: ClientBase[Any], prefix: bytes, *, owner: bytes, reason: str
) -> None:
    """Makes the keys with `prefix` read-only, or replaces the owner and reason. Safe to repeat.

    Writes with a fence named `owner` still pass. Others raise ReadOnly, with `reason` shortened to
    one line of REASON_BYTES_MAX. Returns once no transaction that was prepared earlier can write
    such a key, so that only the owner and TTLs change them from then on.

    Raises PermissionDenied unless the user may write the whole prefix, and InvalidArgument if the
    cluster is below feature level 3 or has too many read-only prefixes.
    """
    change = pb.ReadOnlyPrefix(prefix=prefix, owner=owner, reason=_one_line(reason))
    if await _run(client, pb.ReadOnlyRequest(change=change)) is None:
        raise InvalidArgument(
            "a read-only prefix needs release 0.4.0 on all nodes: finish the upgrade first"
        )


async def lift_read_only(client: ClientBase[Any], prefix: bytes) -> None:
    """Lifts exactly the read-only `prefix` in all partitions, if it is set. Safe to repeat.

    Raises PermissionDenied unless the user may write the whole prefix.
    """
    await _run(client, pb.ReadOnlyRequest(change=pb.ReadOnlyPrefix(prefix=prefix), lift=True))


async def read_only_prefixes(client: ClientBase[Any]) -> list[ReadOnlyPrefix]:
    """Returns the prefixes that are read-only in any partition, in order.

    Leaves out those under which the user may use no key. A prefix appears more than once if
    partitions disagree about its owner or reason.
    """
    return await _run(client, pb.ReadOnlyRequest()) or []


def _one_line(reason: str) -> str:
    data = "".join(each if each.isprintable() else " " for each in reason).encode()
    if len(data) > REASON_BYTES_MAX:
        data = data[: REASON_BYTES_MAX - len("…".encode())] + "…".encode()
    return data.decode(errors="ignore")


async def _run(client: ClientBase[Any], request: pb.ReadOnlyRequest) -> list[ReadOnlyPrefix] | None:
    """Sends `request` until all partitions have served it, and returns their read-only prefixes.
    Returns None if the cluster's feature level is too low to have any."""
    dispatcher, deadline_s = await client._core.begin(None)
    if dispatcher.routing.map.level < READ_ONLY_PREFIXES:
        await dispatcher.refresh(deadline_s)
    if dispatcher.routing.map.level < READ_ONLY_PREFIXES:
        return None

    async def newest_map() -> ClusterMap:
        return dispatcher.routing.map

    call = _ReadOnlyCall(dispatcher.connections, newest_map, deadline_s)
    return await call.run(request, dispatcher.refresher.request)


class _Progress:
    """What the leaders have reported about one request so far."""

    def __init__(self, request: pb.ReadOnlyRequest, partitions: int) -> None:
        self.request: Final = request
        """The request for the next round. Its `versions` are those to which the change applies."""
        self.pending: Final = set(range(partitions))
        self.unheard: set[int] = set()
        """The pending partitions whose leaders have not responded in this round."""
        self.prefixes: Final[list[pb.ReadOnlyPrefix]] = []

    def record(self, response: pb.ReadOnlyResponse) -> None:
        """Records the state of the partitions in a node's response."""
        request = self.request
        self.prefixes.extend(response.prefixes)
        for each in response.partitions:
            partition = each.partition_id
            sent = request.versions.get(partition)
            if partition not in self.pending or (sent is not None and each.version < sent):
                continue
            self.unheard.discard(partition)
            # Only a higher version than any that was sent makes all delayed requests harmless.
            is_applied = sent is not None and each.version > sent
            if not request.HasField("change"):
                self.pending.remove(partition)
            elif not (is_applied and each.has_change):
                request.versions[partition] = each.version
            elif not each.has_earlier_writers:
                self.pending.remove(partition)


class _ReadOnlyCall(AdminCall):
    """One call of `Admin.ReadOnly`, sent to all nodes until every leader has served it."""

    async def run(
        self, request: pb.ReadOnlyRequest, refresh_map: Callable[[], object]
    ) -> list[ReadOnlyPrefix]:
        progress = _Progress(request, len((await self._newest_map()).partitions))
        await self._retry_until_response(partial(self._call_while_served, progress, refresh_map))
        return prefixes_from_wire(progress.prefixes)

    async def _call_while_served(
        self, progress: _Progress, refresh_map: Callable[[], object], cluster_map: ClusterMap
    ) -> bool | None:
        """Calls all nodes in rounds. Returns True when done, or None if a leader is missing."""
        for rounds in count():
            await self._call_all_nodes(progress, cluster_map)
            if not progress.pending:
                return True
            if progress.unheard or self._left_s() <= POLL_S:
                break
            await asyncio.sleep(_INTENTS_POLL_S if rounds else 0)
        refresh_map()
        problem = (
            f"no leader of partition {min(progress.unheard)} has responded"
            if progress.unheard
            else f"a transaction still writes under the prefix in partition {min(progress.pending)}"
        )
        self._record_failure(AttemptFailure(problem))
        return None

    async def _call_all_nodes(self, progress: _Progress, cluster_map: ClusterMap) -> None:
        """Sends the request to all nodes, and waits until each pending partition has responded."""
        request, progress.unheard = deepcopy(progress.request), set(progress.pending)
        timeout_s = min(_ROUND_S_MAX, self._left_s())
        calls = [
            asyncio.ensure_future(self._call_node(node, READ_ONLY, request, timeout_s))
            for node in cluster_map.nodes
        ]
        try:
            for call in asyncio.as_completed(calls):
                if (response := await call) is not None:
                    progress.record(response)
                    if response.problem:
                        self._record_failure(AttemptFailure(response.problem))
                if not progress.unheard:
                    return
        finally:
            for each in calls:
                each.cancel()
            self._may_have_applied = bool(request.versions)
            await gather_outcomes(calls)
