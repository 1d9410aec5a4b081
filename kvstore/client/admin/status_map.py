"""Fetches the cluster map for the status, also from nodes that are too slow for other calls.

A refresh of the map gives each node a second, and then asks the next. If all nodes are overloaded,
none may respond in time, and that is when operators need the status most.
"""

import asyncio
from typing import Final, NamedTuple

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.transport.channel import GET_MAP
from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.map_refresh import GET_MAP_TIMEOUT_S
from kvstore.cluster.partition.map import ClusterMap, InvalidMap
from kvstore.errors import Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.http2.connecting import NoHandshake
from kvstore.net.status import CallFailed, NotConnected
from kvstore.net.wire.map import map_from_wire

_PAUSE_S: Final = 0.25
"""The time before each patient request. A healthy node has responded to the refresh by then."""


class FoundMap(NamedTuple):
    """A cluster map, and the connections on which to ask its nodes."""

    connections: ConnectionPool
    map: ClusterMap
    was_late: bool
    """Whether no node responded within the time that a refresh allows."""


async def find_map(core: ClientCore, timeout_s: float) -> FoundMap:
    """Refreshes the client's map and, meanwhile, waits for any endpoint to respond late.

    Raises Unavailable if there is no map after `timeout_s`.
    """
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    refresh = loop.create_task(core.begin_with_fresh_map(timeout_s))
    patient: list[asyncio.Task[FoundMap]] = []
    waiting_at: dict[str, None] = {}
    try:
        await asyncio.wait([refresh], timeout=_PAUSE_S)
        if not refresh.done() and (dispatcher := core.dispatcher) is not None:
            cluster_id = dispatcher.cluster.map.cluster_id if dispatcher.partitions else ""
            asks = (
                _await_late_map(
                    dispatcher.cluster.connections, each, cluster_id, deadline_s, waiting_at
                )
                for each in core.endpoints
            )
            patient = [loop.create_task(each) for each in asks]
            await asyncio.wait([refresh, *patient], return_when=asyncio.FIRST_COMPLETED)
        for task in patient:
            if task.done():
                return task.result()
        try:
            dispatcher, _ = await refresh
        except Unavailable:
            if waiting_at and loop.time() >= deadline_s:
                raise Unavailable(
                    f"connected to {', '.join(waiting_at)}, but no node responded within"
                    f" {timeout_s:g} s: the nodes may be overloaded or paused; try a longer timeout"
                ) from None
            raise
        return FoundMap(dispatcher.cluster.connections, dispatcher.cluster.map, was_late=False)
    finally:
        for running in (refresh, *patient):
            running.cancel()
        await asyncio.gather(refresh, *patient, return_exceptions=True)


async def _await_late_map(
    connections: ConnectionPool,
    address: str,
    cluster_id: str,
    deadline_s: float,
    waiting_at: dict[str, None],
) -> FoundMap:
    """Asks `address` until a map arrives too late for a refresh. The refresh judges the others,
    and may have reasons to refuse them.

    `waiting_at` has the address while its port accepts connections, and only the response is late.
    """
    clock, connection = asyncio.get_running_loop().time, connections.to(address)
    while True:
        began_s = clock()
        left_s = deadline_s - began_s + _PAUSE_S  # the caller's deadline ends the search
        try:
            if await connection.connected(left_s):
                waiting_at[address] = None
            response = await connection.call(GET_MAP, admin_pb2.GetMapRequest(), left_s)
            is_late = clock() - began_s > GET_MAP_TIMEOUT_S
            if is_late and cluster_id in ("", response.map.cluster_id):
                return FoundMap(connections, map_from_wire(response.map), was_late=True)
            waiting_at.pop(address, None)
        except (CallFailed, InvalidMap) as problem:
            if isinstance(problem, NotConnected) and problem.cause is NoHandshake:
                waiting_at[address] = None
            else:
                waiting_at.pop(address, None)
        await asyncio.sleep(_PAUSE_S)
