"""Refuses calls to a node that is not part of its cluster yet, or whose cluster has split."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, Protocol

from kvstore.errors import Unavailable
from kvstore.net.http2.handler import Handler
from kvstore.net.methods import python_name
from kvstore.server.service.rpc.handlers import (
    ADMIN,
    KV,
    PEER,
    RECOVERY,
    Context,
    Methods,
    as_status,
    service_methods,
)

_SNAPSHOT: Final = f"/{KV.full_name}/Snapshot"


def refusing_handlers(reason: Callable[[], str]) -> list[Methods]:
    """Returns handlers that refuse every call as unavailable, so that clients retry elsewhere."""

    async def refuse(_request: object, _context: Context) -> None:
        raise Unavailable(reason())

    services = (KV, ADMIN, RECOVERY, PEER)
    names = [python_name(method.name) for each in services for method in each.methods]
    handlers = SimpleNamespace(**dict.fromkeys(names, refuse))
    return [service_methods(each, handlers) for each in services]


class NodeCheck(Protocol):
    """Looks for a second cluster that clients could mistake for this one, or for outdated data."""

    refusal: str
    """Why the node must refuse calls on keys; empty if it may serve them."""


class KeyCallGate:
    """Refuses the calls on keys while a recovery or the founding has left two clusters, or while
    the node's data are outdated."""

    def __init__(self, clusters: NodeCheck, outdated: NodeCheck) -> None:
        self._clusters = clusters
        self._outdated = outdated

    def guard(self, methods: Methods) -> Methods:
        """Returns `methods` behind this gate. Snapshots are exempt, so that backups still work."""
        return {
            path: replace(
                handler,
                serve=partial(self._serve, handler),
                begin=handler.begin and partial(self._begin, handler.begin),
            )
            if path.startswith(f"/{KV.full_name}/") and path != _SNAPSHOT
            else handler
            for path, handler in methods.items()
        }

    def _begin(self, begin: Any, request: Any, context: Context) -> Any:
        return None if self._refusal() else begin(request, context)

    def _serve(self, handler: Handler, request: Any, context: Context) -> Awaitable[Any]:
        refusal = self._refusal()
        return _refuse(refusal) if refusal else handler.serve(request, context)

    def _refusal(self) -> str:
        return self._clusters.refusal or self._outdated.refusal


async def _refuse(reason: str) -> None:
    raise as_status(Unavailable(reason))
