"""The handlers of a node that is not part of its cluster yet."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace

from kvstore.errors import Unavailable
from kvstore.net.methods import python_name
from kvstore.service.rpc.handlers import (
    ADMIN,
    KV,
    PEER,
    RECOVERY,
    Context,
    Methods,
    service_methods,
)


def refusing_handlers(reason: Callable[[], str]) -> list[Methods]:
    """Returns handlers that refuse every call as unavailable, so that clients retry elsewhere."""

    async def refuse(_request: object, _context: Context) -> None:
        raise Unavailable(reason())

    services = (KV, ADMIN, RECOVERY, PEER)
    names = [python_name(method.name) for each in services for method in each.methods]
    handlers = SimpleNamespace(**dict.fromkeys(names, refuse))
    return [service_methods(each, handlers) for each in services]
