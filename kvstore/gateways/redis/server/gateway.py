"""The gateway server: accepts connections, and shuts down without interrupting commands."""

import asyncio
import socket
import ssl
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Self

from kvstore.gateways.redis.commands.missing import UNSUPPORTED
from kvstore.gateways.redis.core.command import CommandGroup
from kvstore.gateways.redis.core.layout import PREFIX_DEFAULT, KeyLayout
from kvstore.gateways.redis.scripting.commands import ScriptCommands
from kvstore.gateways.redis.scripting.library import RENEW_S
from kvstore.gateways.redis.server.commands import (
    clients,
    config,
    information,
    monitoring,
    multi,
    pubsub,
    tracking,
)
from kvstore.gateways.redis.server.commands.context import ScriptContext
from kvstore.gateways.redis.server.connection import RedisConnection
from kvstore.gateways.redis.server.limits import CONNECTIONS_MAX_DEFAULT
from kvstore.gateways.redis.server.pops import GRACE_S
from kvstore.gateways.redis.server.session import GatewayState
from kvstore.gateways.redis.server.statistics import GatewayStatistics
from kvstore.gateways.redis.server.users import IDLE_S, ClientFactory, GatewayUsers
from kvstore.gateways.redis.subscribers.leases import LeaseReaper
from kvstore.gateways.redis.table import COMMAND_GROUPS

_GROUPS: Final[tuple[CommandGroup[Any], ...]] = (
    *COMMAND_GROUPS,
    multi.group,
    pubsub.group,
    pubsub.inspection_group,
    clients.group,
    tracking.group,
    information.group,
    config.group,
    monitoring.group,
)
ALL_COMMANDS: Final = ScriptCommands(_GROUPS, UNSUPPORTED).table
"""All commands that a connection may send."""

_BACKLOG: Final = 1024
_HANDSHAKE_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class GatewaySettings:
    """The gateway's configuration."""

    prefix: bytes = PREFIX_DEFAULT
    timeout_s: float = 5.0
    """The timeout of the gateway's own calls, after which a command is tried again."""
    connections_max: int = CONNECTIONS_MAX_DEFAULT
    allows_anonymous: bool = True
    """Whether to serve a cluster that requires no login."""


class RedisGateway:
    """A server that speaks the Redis protocol, and keeps its data in a kvstore cluster.

    Use it with `async with`, and call `listen`.
    """

    def __init__(self, connect: ClientFactory, settings: GatewaySettings) -> None:
        statistics = GatewayStatistics()
        users = GatewayUsers(
            connect,
            KeyLayout(settings.prefix),
            settings.timeout_s,
            statistics,
            allows_anonymous=settings.allows_anonymous,
        )
        self._scripting = ScriptCommands(_GROUPS, UNSUPPORTED)
        self.shared = GatewayState(
            self._scripting.table, users, statistics, settings.connections_max
        )
        users.make_script_context = partial(ScriptContext, self.shared)
        self._timeout_s = settings.timeout_s
        self._connections: set[RedisConnection] = set()
        self._servers: list[asyncio.Server] = []
        self._housekeeping: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        reaper = LeaseReaper(lambda: (user.stored_counts for user in self.shared.users))
        jobs = self._close_idle_users(), self._renew_scripts(), reaper.run_forever()
        self._housekeeping = [asyncio.create_task(job) for job in jobs]
        return self

    async def __aexit__(self, *_error: object) -> None:
        """Stops pops and lets workers record their jobs. Then stops accepting connections, and
        gives running commands the time to finish and reply."""
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + 2 * self._timeout_s
        self.shared.pops.is_stopped = True
        for connection in self._connections:
            connection.end_blocked_pop()
        if self._connections:
            await self.shared.pops.wait_for_workers(deadline_s)
        for server in self._servers:
            server.close()
        await asyncio.sleep(0)  # let connections that were just accepted start
        for connection in self._connections:
            connection.stop()
        if tasks := [connection.task for connection in self._connections]:
            await asyncio.wait(tasks, timeout=deadline_s + GRACE_S - now_s())
        tasks = [*self._housekeeping, *(connection.task for connection in self._connections)]
        for task in self._housekeeping:
            task.cancel()
        for connection in self._connections:
            connection.abort()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.shared.users.aclose()
        await self._scripting.pool.close_idle()

    async def listen(self, bound: socket.socket, tls: ssl.SSLContext | None = None) -> None:
        """Accepts connections on the socket `bound`, which is closed on shutdown."""
        server = await asyncio.get_running_loop().create_server(
            self.new_connection,
            sock=bound,
            backlog=_BACKLOG,
            ssl=tls,
            ssl_handshake_timeout=_HANDSHAKE_S if tls else None,
        )
        self._servers.append(server)

    @property
    def is_listening(self) -> bool:
        """Whether the gateway accepts connections."""
        return any(server.is_serving() for server in self._servers)

    @property
    def stalled_connections(self) -> int:
        """The number of connections whose commands have taken longer than the timeout so far."""
        return sum(each.has_stalled(self._timeout_s) for each in self._connections)

    def new_connection(self) -> asyncio.Protocol:
        """Returns the asyncio protocol that serves a newly accepted connection."""
        return RedisConnection(self.shared, self._connections)

    async def _close_idle_users(self) -> None:
        while True:
            await asyncio.sleep(IDLE_S / 2)
            await self.shared.users.close_idle()
            await self._scripting.pool.close_idle(IDLE_S)

    async def _renew_scripts(self) -> None:
        library = self._scripting.library
        while True:
            await asyncio.sleep(RENEW_S)
            await asyncio.gather(*(library.renew_held(user.store) for user in self.shared.users))
