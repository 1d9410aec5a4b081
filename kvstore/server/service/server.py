"""The node's port, and the two services that every gRPC server has: health and reflection.

One server serves all clients. Other gRPC clients get streams, reflection, health and compression
from the same code as our own. A second server for them would need its own routing and limits.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import replace
from functools import partial
from importlib import import_module
from typing import Any, Final

from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.net.binding import bind
from kvstore.net.http2.encrypted import TLS_FIRST_BYTES, EncryptedTransport
from kvstore.net.http2.handler import Handler
from kvstore.net.http2.serving import ServerConnection
from kvstore.net.status import CallFailed, Code
from kvstore.security.tls import TlsCredentials
from kvstore.security.tls_contexts import PEER_PROTOCOL
from kvstore.security.tls_errors import TLS_ONLY
from kvstore.server.service.kv.quotas import FairShareBudget
from kvstore.server.service.request_limits import with_request_limits
from kvstore.server.service.rpc.handlers import (
    ADMIN,
    KV,
    PEER,
    RECOVERY,
    RELAY,
    CallRefused,
    Context,
    Methods,
    service_methods,
)
from kvstore.server.service.rpc.handshakes import TlsHandshakeQueue
from kvstore.server.service.rpc.listener import (
    ConnectionLimitLog,
    Listener,
    RejectedCallerLog,
    SilentConnections,
    can_accept_client,
    can_accept_peer,
    raise_open_files_limit,
)

REQUESTS_BYTES_MAX: Final = 4 * MESSAGE_BYTES_MAX
"""The default limit on the bytes of unanswered requests to a node."""
_HOSTS_SHOWN: Final = 5
_ANNOUNCEMENTS_PER_TURN: Final = 512
_IDLE_S: Final = 60.0
_PING_TIMEOUT_S: Final = 20.0
"""The timeout of a keepalive ping, which drops vanished callers (`Connection.keep_alive`)."""
_TOO_MANY_CONNECTIONS: Final = (
    "this node has as many connections as it can take: use another node, or raise its limit of"
    " open files"
)
_HEALTH: Final = health_pb2.DESCRIPTOR.services_by_name["Health"]
_REFLECTION: Final = reflection_pb2.DESCRIPTOR.services_by_name["ServerReflection"]
_REFLECT: Final = "/grpc.reflection.{}.ServerReflection/ServerReflectionInfo"
_SERVICES: Final = tuple(
    each.full_name for each in (KV, ADMIN, RECOVERY, RELAY, PEER, _HEALTH, _REFLECTION)
)


class NodeServer:
    """The node's gRPC server. It binds the port on creation, and serves after `start`."""

    def __init__(
        self,
        listen: str,
        tls: TlsCredentials | None = None,
        requests_bytes: int = REQUESTS_BYTES_MAX,
    ) -> None:
        """Binds `listen` ("host:port"). Raises ConfigurationError on failure.

        With `tls`, all connections are encrypted. If TLS is configured as optional, a
        connection is encrypted only if its client starts a handshake. `requests_bytes` limits
        the total size of the large requests that have not been answered yet.
        """
        raise_open_files_limit()
        self._listener = Listener(bind(listen))
        self._tls = tls
        self._handshakes = TlsHandshakeQueue()
        self._silent = SilentConnections()
        self._rejected = RejectedCallerLog()
        self._limit_log = ConnectionLimitLog()
        self._request_budget = FairShareBudget(requests_bytes)
        self._health = HealthService()
        self._setup_tasks: dict[asyncio.Task[None], None] = {}
        self.on_activity: Callable[[], None] = lambda: None
        """Implements `Server.on_activity`."""
        self.links: Final[dict[ServerConnection, None]] = {}
        """The open connections."""

    @property
    def connections(self) -> int:
        """The number of open connections."""
        return len(self.links)

    async def start(self, handlers: Sequence[Methods]) -> None:
        """Serves `handlers`, health and reflection."""
        common = (
            service_methods(_HEALTH, self._health),
            service_methods(_REFLECTION, ReflectionService()),
        )
        methods = {path: handler for each in (*handlers, *common) for path, handler in each.items()}
        methods |= with_request_limits(methods, KV, ADMIN, RECOVERY, _HEALTH, _REFLECTION)
        # Both versions of the reflection protocol have the same messages.
        methods[_REFLECT.format("v1")] = methods[_REFLECT.format("v1alpha")]
        if self._tls is not None and not self._tls.files.is_optional:
            peers = f"/{PEER.full_name}/"
            methods |= {path: _for_nodes_only(methods[path]) for path in methods if peers in path}
        self._listener.start(lambda accepted: self._on_accepted(accepted, methods))

    def _on_accepted(self, accepted: socket.socket, methods: Methods) -> None:
        """Serves a new connection. When descriptors are short, clients are refused but peers are
        still served; when they are too short even for peers, the connection is closed.
        """
        self.on_activity()
        accepts_clients = can_accept_client(accepted.fileno())
        if not accepts_clients:
            self._limit_log.record_refusal()
            if not can_accept_peer(accepted.fileno()):
                accepted.close()
                return
        create_link = partial(
            ServerConnection,
            methods,
            self.links,
            refusal="" if accepts_clients else _TOO_MANY_CONNECTIONS,
            identity=_identity_of(next(iter(methods.values()))),
            admit=self._request_budget.try_reserve,
            release=self._request_budget.release,
            on_activity=self.on_activity,
        )
        setup = asyncio.get_running_loop().create_task(
            self._set_up_connection(accepted, create_link)
        )
        self._setup_tasks[setup] = None
        setup.add_done_callback(self._setup_tasks.pop)

    async def _set_up_connection(
        self, accepted: socket.socket, create_link: partial[ServerConnection]
    ) -> None:
        """Attaches an HTTP/2 link to an accepted socket, with TLS if the node has it and the client
        starts a handshake."""
        link = create_link()
        protocol: asyncio.Protocol = link
        first = b""
        if self._tls is not None:
            first = await self._silent.first_bytes(accepted)
            if not first:
                accepted.close()
                return
            if first[0] in TLS_FIRST_BYTES:
                context = self._tls.server_context()
                protocol = EncryptedTransport(
                    link,
                    context,
                    link.identify,
                    is_server=True,
                    report=lambda reason: self._rejected.record(link.peer, reason),
                )
            elif not self._tls.files.is_optional:
                protocol = link = ServerConnection({}, self.links, refusal=TLS_ONLY)
        loop = asyncio.get_running_loop()
        if protocol is link:
            await loop.connect_accepted_socket(lambda: protocol, accepted)
        elif await self._handshakes.acquire(is_peer=PEER_PROTOCOL.encode() in first):
            try:
                await loop.connect_accepted_socket(lambda: protocol, accepted)
                await asyncio.sleep(0)
            finally:
                self._handshakes.release()
        else:
            accepted.close()
            return
        if not link.has_methods:
            self._rejected.record(link.peer, "it does not speak TLS, which is required")
        if not link.is_closed:
            link.keep_alive(_IDLE_S, _PING_TIMEOUT_S, without_calls=True)

    def warnings(self) -> list[str]:
        """While TLS is optional, returns a warning that lists the hosts that mandatory TLS would
        lock out."""
        if self._tls is None or not self._tls.files.is_optional:
            return []
        callers = [link.caller for link in self.links]
        plain = [each.peer.rpartition(":")[0] for each in callers if not each.is_encrypted]
        if not plain:
            return ["TLS is optional, and all connections are encrypted: --tls required is next"]
        hosts = sorted(set(plain))
        more = f" and {len(hosts) - _HOSTS_SHOWN} more" if len(hosts) > _HOSTS_SHOWN else ""
        shown = ", ".join(hosts[:_HOSTS_SHOWN]) + more
        count = f"{len(plain)} of {len(callers)} connections"
        return [f"TLS is optional; not encrypted: {count}, from {shown}"]

    async def set_serving(self, *, serving: bool) -> None:
        """Sets the status that the gRPC health service reports: SERVING or NOT_SERVING."""
        self._health.set(is_serving=serving)

    def announce_overload(self, delay_ms: int) -> None:
        """Tells the connected clients, also the idle ones, that the node is overloaded.

        A `delay_ms` of 0 says that the overload has ended.
        """
        links, loop = list(self.links), asyncio.get_running_loop()

        def announce_to_some() -> None:
            for _ in range(min(len(links), _ANNOUNCEMENTS_PER_TURN)):
                links.pop().announce_overload(delay_ms)
            if links:
                loop.call_soon(announce_to_some)

        announce_to_some()

    async def stop(self, grace_s: float | None) -> None:
        """Refuses new calls, and cancels those in flight after `grace_s` (None: at once)."""
        self._listener.close()
        self._limit_log.close()
        self._silent.close()
        # Let arriving connections finish their setup. If one is cancelled, uvloop closes its
        # transport without telling its link.
        await asyncio.gather(*self._setup_tasks, return_exceptions=True)
        await asyncio.gather(*[link.stop(grace_s) for link in list(self.links)])


def _identity_of(handler: Handler) -> str:
    """Returns the ids of the cluster and the node that serve `handler`, or "" if unknown."""
    cluster_id = "" if handler.cluster_id is None else handler.cluster_id()
    return f"{cluster_id}/{handler.node_id}" if cluster_id else ""


def _for_nodes_only(handler: Handler) -> Handler:
    """Restricts `handler` to callers that have presented a node's certificate."""

    async def serve(request: Any, context: Context) -> Any:
        if context.caller.node is None:
            raise CallFailed(Code.PERMISSION_DENIED, "only nodes of the cluster may call this")
        return await handler.serve(request, context)

    return replace(handler, serve=serve, begin=None)


class HealthService:
    """Implements gRPC's health checking protocol. A node reports one status for all its
    services."""

    def __init__(self) -> None:
        self._is_serving = False
        self._change = asyncio.Event()
        """An event that is set at the next status change, and then replaced."""

    def set(self, *, is_serving: bool) -> None:
        """Sets the status, and notifies all watchers."""
        self._is_serving = is_serving
        change, self._change = self._change, asyncio.Event()
        change.set()

    def _status(self, name: str) -> Any:
        """Returns the status of a service. The empty name means the whole node."""
        statuses = health_pb2.HealthCheckResponse
        if name and name not in _SERVICES:
            return statuses.SERVICE_UNKNOWN
        return statuses.SERVING if self._is_serving else statuses.NOT_SERVING

    async def check(
        self, request: health_pb2.HealthCheckRequest, _context: Context
    ) -> health_pb2.HealthCheckResponse:
        """Returns whether the node is serving. Fails with NOT_FOUND for an unknown service name."""
        status = self._status(request.service)
        if status == health_pb2.HealthCheckResponse.SERVICE_UNKNOWN:
            raise CallRefused(Code.NOT_FOUND, f"there is no service {request.service!r} here")
        return health_pb2.HealthCheckResponse(status=status)

    async def watch(self, request: health_pb2.HealthCheckRequest, context: Context) -> None:
        """Streams the node's serving status: the current one, and then every change."""
        reported = None
        while True:
            change, status = self._change, self._status(request.service)
            if status != reported:
                await context.write(health_pb2.HealthCheckResponse(status=status))
                reported = status
            await change.wait()


class ReflectionService:
    """gRPC's reflection protocol, by which tools such as grpcurl discover the RPCs."""

    async def server_reflection_info(self, _requests: object, context: Context) -> None:
        """Serves a stream of reflection requests, which list the node's services and their
        schemas."""

        async def requests() -> AsyncIterator[Any]:
            while (query := await context.read()) is not None:
                yield query
                await asyncio.sleep(0)  # one frame can carry thousands of requests

        # This import loads all of gRPC, so it is done on demand and off the event loop.
        name = "grpc_reflection.v1alpha.reflection"
        reflection: Any = await asyncio.to_thread(import_module, name)
        servicer = reflection.aio.ReflectionServicer(_SERVICES)
        async for response in servicer.ServerReflectionInfo(requests(), context):
            await context.write(response)
