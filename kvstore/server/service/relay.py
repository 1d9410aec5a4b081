"""Forwards connections to other nodes, for clients whose own route to such a node is blocked."""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from kvstore.cluster.ids import NodeId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import ResourceExhausted, Unavailable
from kvstore.generated.kvstore.v1.relay_pb2 import TunnelResponse
from kvstore.net.http2.connecting import CONNECT_ERRORS, resolve_host
from kvstore.net.http2.tunnel import PIECE_BYTES_MAX
from kvstore.net.status import Code
from kvstore.server.service.auth import audit
from kvstore.server.service.kv.quotas import FairShareBudget, quota_owner
from kvstore.server.service.rpc.handlers import (
    RELAY,
    CallRefused,
    Context,
    Methods,
    service_methods,
)
from kvstore.server.service.rpc.listener import files_max
from kvstore.tcp_options import limit_socket_queue

TUNNELS_MAX: Final = 512
_FILES_PER_TUNNEL: Final = 16
"""A tunnel needs two file descriptors, so tunnels use at most an eighth of them."""
CONNECT_TIMEOUT_S: Final = 3.0
SILENCE_S_MAX: Final = 60.0
"""A tunnel ends if the node takes no data for this long. The relay does not read from the client
meanwhile, and would not notice that the client has left."""


class RelayService:
    """Serves tunnels to the other nodes in the cluster map, and to nothing else."""

    def __init__(
        self,
        node_id: str,
        cluster_map: Callable[[], ClusterMap | None],
        is_silent: Callable[[str], bool],
        peer_routes: Mapping[str, str],
    ) -> None:
        """`is_silent` says whether this node has stopped hearing from the node at an address.
        `peer_routes` maps a node's address to the address to dial instead."""
        self._node_id = node_id
        self._cluster_map = cluster_map
        self._is_silent = is_silent
        self._peer_routes = peer_routes
        self._tunnels = FairShareBudget(min(TUNNELS_MAX, files_max() // _FILES_PER_TUNNEL))

    def handler(self) -> Methods:
        """Returns the service's methods for a server."""
        return {
            path: replace(each, request_bytes_max=lambda: PIECE_BYTES_MAX + 1024)
            for path, each in service_methods(RELAY, self).items()
        }

    async def tunnel(self, _requests: object, context: Context) -> None:
        """Copies bytes between the caller and the node that it names, until either one closes."""
        owner = quota_owner(context)
        if owner == context.peer():  # each tunnel has its own connection, so count by host
            owner = owner.rpartition(":")[0]
        if not self._tunnels.try_reserve(owner, 1):
            raise ResourceExhausted(
                f"{self._node_id} relays as many connections as it may for this caller:"
                " repair the direct route to the node"
            )
        try:
            if (first := await context.read()) is not None:
                reader, writer = await self._connect(first.node_id)
                host, port, *_ = writer.get_extra_info("sockname") or ("", 0)
                audit.log_tunnel(first.node_id, f"[{host}]:{port}")
                await _copy_both_ways(context, reader, writer)
        finally:
            self._tunnels.release(owner, 1)

    async def _connect(self, node_id: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        cluster_map = self._cluster_map()
        addresses = (
            {each.node_id: each.address for each in cluster_map.nodes} if cluster_map else {}
        )
        address = addresses.get(NodeId(node_id))
        if address is None or node_id == self._node_id:
            raise CallRefused(Code.NOT_FOUND, f"{self._node_id} knows no other node {node_id!r}")
        if self._is_silent(address):
            raise Unavailable(f"{self._node_id} does not hear from {node_id} either")
        host, _, port = self._peer_routes.get(address, address).rpartition(":")
        with suppress(*CONNECT_ERRORS):
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                for ip in await resolve_host(host.strip("[]")):
                    with suppress(OSError):
                        return await asyncio.open_connection(ip, int(port))
        raise Unavailable(f"{self._node_id} cannot connect to {node_id} either")


async def _copy_both_ways(
    context: Context, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    has_client_begun = asyncio.Event()

    async def to_node() -> None:
        # Keep the socket's queue short, because the client's pings wait behind it.
        limit_socket_queue(writer.transport, 4 * PIECE_BYTES_MAX)
        with suppress(OSError):
            while (request := await context.read()) is not None and not writer.is_closing():
                has_client_begun.set()
                writer.write(request.data)
                async with asyncio.timeout(SILENCE_S_MAX):
                    await writer.drain()

    async def to_client() -> None:
        await context.write(TunnelResponse())
        # A client that only asks whether the node can be reached accepts no second response.
        await has_client_begun.wait()
        with suppress(OSError):
            while data := await reader.read(PIECE_BYTES_MAX):
                await context.write(TunnelResponse(data=data))

    tasks = (asyncio.create_task(to_client()), asyncio.create_task(to_node()))
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in done:
            task.result()
    finally:
        writer.transport.abort()
        for task in tasks:
            task.cancel()
