"""Asks the cluster what a client's user may do.

A program that finds out by trying causes refusals in the audit log, and may be refused after its
first steps. The answer is only advice: the nodes check every call, and roles may change.
"""

from asyncio import get_running_loop
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.codec.key_ranges import KeyRangeSet
from kvstore.codec.scan import prefix_end
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.http2.connecting import any_succeeds
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed

GET_RIGHTS: Final = Method(pb.GetRightsRequest, pb.GetRightsResponse)
_TIMEOUT_S: Final = 2.0
_STAGGER_S: Final = 0.25
_NODES_ASKED_MAX: Final = 3
_REMEMBERED_S: Final = 1.0
_ALL_KEYS: Final = KeyRangeSet.of_prefixes([b""])


@dataclass(frozen=True, slots=True)
class OwnRights:
    """The rights of a client's user. If they are not known, everything seems to be allowed."""

    reads: KeyRangeSet = field(default=_ALL_KEYS)
    writes: KeyRangeSet = field(default=_ALL_KEYS)
    is_admin: bool = True
    is_known: bool = False
    prefix: bytes = b""
    """The client's prefix, which the methods prepend to their keys."""

    def may_read(self, key: bytes) -> bool:
        """Returns whether the user may read `key`."""
        return self.reads.has(self.prefix + key)

    def may_write(self, key: bytes) -> bool:
        """Returns whether the user may write `key`."""
        return self.writes.has(self.prefix + key)

    def may_read_all(self, prefix: bytes) -> bool:
        """Returns whether the user may read all keys that begin with `prefix`."""
        return self.reads.has_range(self.prefix + prefix, prefix_end(self.prefix + prefix))

    def may_write_all(self, prefix: bytes) -> bool:
        """Returns whether the user may write all keys that begin with `prefix`."""
        return self.writes.has_range(self.prefix + prefix, prefix_end(self.prefix + prefix))


class _LastAnswer:
    def __init__(self) -> None:
        self.rights = OwnRights()
        self.until_s = 0.0


async def fetch_rights(core: ClientCore, timeout_s: float | None = None) -> OwnRights:
    """Returns the rights of the client's user. Raises Unauthenticated, or the error of connecting.

    They are unknown if no node responds. A client without a token and without TLS does not ask,
    because it may do either everything or nothing.
    """
    if not core.has_token and core.tls is None:
        return OwnRights()
    dispatcher, deadline_s = await core.begin(timeout_s)
    addresses = [node.address for node in dispatcher.cluster.map.nodes]
    response = await _ask(core, dispatcher, addresses, deadline_s - dispatcher.loop.time())
    last = core.shared(_LastAnswer)
    last.rights, last.until_s = OwnRights(), dispatcher.loop.time() + _REMEMBERED_S
    if response is not None:
        reads = KeyRangeSet.of_prefixes(response.read_prefixes)
        writes = KeyRangeSet.of_prefixes(response.write_prefixes)
        last.rights = OwnRights(reads, writes, response.is_admin, is_known=True)
    return last.rights


async def may_read(core: ClientCore, key: bytes, deadline_s: float) -> bool:
    """Returns False if the user may not read the stored `key`. Relies on a recent yes."""
    last, now_s = core.shared(_LastAnswer), get_running_loop().time()
    if now_s < last.until_s and last.rights.may_read(key):
        return True
    return (await fetch_rights(core, min(max(deadline_s - now_s, 0.001), core.timeout_s))).may_read(
        key
    )


async def needs_login(core: ClientCore) -> bool:
    """Returns True if a node says that a client without credentials must log in."""
    response = await _ask(core, core.own_dispatcher(), [*core.endpoints], core.timeout_s)
    return response is not None and response.needs_login


async def _ask(
    core: ClientCore, dispatcher: Dispatcher, addresses: list[str], left_s: float
) -> pb.GetRightsResponse | None:
    """Returns the first response of a few nodes, or None. Raises Unauthenticated."""
    responses: list[pb.GetRightsResponse] = []
    connections, timeout_s = dispatcher.cluster.connections, max(0.001, min(_TIMEOUT_S, left_s / 2))

    async def attempt(address: str) -> bool:
        try:
            call = connections.to(address).call(GET_RIGHTS, pb.GetRightsRequest(), timeout_s)
            responses.append(await call)
        except CallFailed as error:
            if (failure := classify_error(error)).verdict is RetryVerdict.STRANGER:
                raise failure.error() from None
        return bool(responses)

    core.random.shuffle(addresses)
    addresses.sort(key=connections.is_down)
    attempts = [partial(attempt, each) for each in addresses[:_NODES_ASKED_MAX]]
    return responses[0] if await any_succeeds(attempts, _STAGGER_S) else None
