"""The clients through which a node forwards plain calls, one for each user and token.

Partition leaders therefore check the user's token and permissions, not those of the forwarding
node.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.client.base import started_dispatcher
from kvstore.security.login import Login, forwarding_login
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT

CLIENTS_MAX: Final = 64
"""Above this number, idle clients are closed. Each client has connections to the nodes."""


class _UserClient:
    """The client that forwards one user's calls, and the RPC tasks that currently use it."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.calls: set[asyncio.Task[Any]] = set()

    @property
    def is_idle(self) -> bool:
        """Whether no RPC task uses the client, and the client has no operations in flight."""
        dispatcher = started_dispatcher(self.client)
        return not self.calls and (dispatcher is None or not dispatcher.is_busy())

    def acquire_for(self, call: asyncio.Task[Any] | None) -> AsyncClient:
        """Returns the client, and marks it as in use until the RPC task `call` ends."""
        if call is not None and call not in self.calls:
            self.calls.add(call)
            call.add_done_callback(self.calls.discard)
        return self.client


class UserClients:
    """A pool of the clients through which a node forwards calls, one per user and token. Closes
    idle clients when there are too many."""

    def __init__(
        self, anonymous: AsyncClient, create_client: Callable[[Login], AsyncClient]
    ) -> None:
        """`anonymous` serves callers without a user. `create_client` creates a client that
        forwards calls with a login."""
        self._anonymous = anonymous
        self._create_client = create_client
        self._clients: OrderedDict[tuple[str, str], _UserClient] = OrderedDict()
        self._closing: set[asyncio.Task[None]] = set()

    def for_caller(self) -> AsyncClient:
        """Returns the client of the current call's user, which stays open until the call ends."""
        caller_context = CALLER_CONTEXT.get()
        if caller_context is None or caller_context.caller.user is None:
            return self._anonymous
        user = caller_context.caller.user, caller_context.caller.token_id
        entry = self._clients.get(user)
        if entry is None:
            self._evict_idle()
            entry = self._clients[user] = _UserClient(self._create_client(forwarding_login(*user)))
        self._clients.move_to_end(user)
        return entry.acquire_for(asyncio.current_task())

    def _evict_idle(self) -> None:
        for user, entry in list(self._clients.items()):
            if len(self._clients) < CLIENTS_MAX:
                return
            if entry.is_idle:
                del self._clients[user]
                closing = asyncio.get_running_loop().create_task(entry.client.aclose())
                self._closing.add(closing)
                closing.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        """Closes all clients."""
        clients = [self._anonymous, *(entry.client for entry in self._clients.values())]
        await asyncio.gather(*(client.aclose() for client in clients), *self._closing)
