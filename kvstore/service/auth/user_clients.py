"""The node's own clients, by which it passes plain calls on: one for each user who makes them.

So the leaders check what the user may do, and not what this node may.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final, cast

from kvstore.client import AsyncClient
from kvstore.service.auth.caller_context import CALLER_CONTEXT

CLIENTS_MAX: Final = 64
"""Beyond this, those that nobody uses now are closed. Each has connections to the nodes."""


class _Client:
    """A user's client, and the calls that use it."""

    def __init__(self, client: AsyncClient) -> None:
        self.client = client
        self.calls: set[asyncio.Task[Any]] = set()

    def used_by(self, call: asyncio.Task[Any] | None) -> AsyncClient:
        """Is needed until `call` ends."""
        if call is not None and call not in self.calls:
            self.calls.add(call)
            call.add_done_callback(self.calls.discard)
        return self.client


class UserClients:
    """See the module. Has all that an AsyncClient has: that of the user whose call is answered."""

    def __init__(self, nobody: AsyncClient, make: Callable[[str], AsyncClient]) -> None:
        """`nobody` is for callers who have not said who they are; `make` makes a user's client."""
        self._nobody = nobody
        self._make = make
        self._clients: OrderedDict[str, _Client] = OrderedDict()
        self._closing: set[asyncio.Task[None]] = set()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._current(), name)

    @property
    def router(self) -> AsyncClient:
        """This, for those who use it as a client."""
        return cast("AsyncClient", self)

    def _current(self) -> AsyncClient:
        caller_context = CALLER_CONTEXT.get()
        if caller_context is None or caller_context.caller.user is None:
            return self._nobody
        user = caller_context.caller.user
        known = self._clients.get(user)
        if known is None:
            self._make_room()
            known = self._clients[user] = _Client(self._make(user))
        self._clients.move_to_end(user)
        return known.used_by(asyncio.current_task())

    def _make_room(self) -> None:
        for user, known in list(self._clients.items()):
            if len(self._clients) < CLIENTS_MAX:
                return
            if not known.calls:
                del self._clients[user]
                closing = asyncio.get_running_loop().create_task(known.client.aclose())
                self._closing.add(closing)
                closing.add_done_callback(self._closing.discard)

    async def close(self) -> None:
        """Ends all of them."""
        clients = [self._nobody, *(known.client for known in self._clients.values())]
        await asyncio.gather(*(client.aclose() for client in clients), *self._closing)
