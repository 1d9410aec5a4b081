"""Every RPC in proto/, called by every kind of caller, over kvstore's transport and grpcio.

The RPCs and their messages come from proto/, so a new RPC fails here until the tables say who may
call it, and with what request.
"""

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from datetime import timedelta
from itertools import product
from pathlib import Path
from typing import Any, Final

import grpc.aio
import pytest
from google.protobuf.message_factory import GetMessageClass

from kvstore.client.admin.access import UserManager
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.byteslist import encode_list
from kvstore.codec.routing import key_hash
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.connecting import connect
from kvstore.net.status import CallFailed, Code
from kvstore.security import certificates
from kvstore.security.access import Role, new_token
from kvstore.security.login import Headers, forwarding_login, with_token
from kvstore.security.tls import Tls, TlsCredentials
from kvstore.server.service.auth import interceptor as auth_interceptor
from kvstore.server.service.auth.permissions import REQUIRED_CALLERS, RequiredCaller
from kvstore.server.service.rpc.handlers import ADMIN, KV, PEER, RECOVERY, RELAY
from tests.support.guarded import PARTITIONS, AuthCluster, auth_cluster

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

KEY: Final = b"app/1"
PARTITION: Final = PartitionId(partition_of_hash(key_hash(KEY), PARTITIONS))
ROLES: Final = {
    "reader": (Role("reads", read=(b"app/",)),),
    "writer": (Role("writes", write=(b"app/",)),),
    "owner": (Role("reads-and-writes", read=(b"app/",), write=(b"app/",)),),
    "other": (Role("elsewhere", read=(b"web/",), write=(b"web/",)),),
    "auditor": (Role("reads-all", read=(b"",)),),
    "admin": (Role("admin", is_admin=True),),
}
UNCONNECTED: Final = ("expired", "wrong CA")
"""Callers whose certificates are refused in the handshake, whatever token they present."""
CALLERS: Final = (*ROLES, "nobody", "revoked", "stranger", *UNCONNECTED, "node", "passed on")
""""passed on" is the reader, whose call a node forwards."""

READS: Final = frozenset({"reader", "owner", "auditor", "passed on"})
WRITES: Final = frozenset({"writer", "owner"})
KEYS: Final[dict[str, tuple[dict[str, Any], frozenset[str]]]] = {
    "Batch": ({}, READS),
    "Get": ({"key": KEY}, READS),
    "Put": ({"key": KEY, "value": b"1"}, WRITES),
    "Delete": ({"key": b"app/none"}, WRITES),
    "Increment": ({"key": b"app/n"}, READS & WRITES),
    "BoundedIncrement": ({"key": b"app/n", "max": 10**9}, READS & WRITES),
    "Append": ({"key": b"app/a", "suffix": b"x"}, WRITES),
    "Touch": ({"key": KEY}, WRITES),
    "Ttl": ({"key": KEY}, READS),
    "GetMany": ({"keys": [KEY]}, READS),
    "Transaction": ({"then": [{"put": {"key": KEY, "value": b"1"}}]}, WRITES),
    "Scan": ({"prefix": b"app/"}, READS),
    "Count": ({"prefix": b"app/"}, READS),
    "Watch": ({"prefix": b"app/"}, READS),
    "Events": ({"ranges": [{"start": b"app/", "end": b"app0"}]}, READS),
    "Snapshot": ({"step": "SNAPSHOT_STEP_CHECK", "partition_ids": [0]}, READS | {"other"}),
}
"""For each RPC on keys: a request, and the callers that are allowed."""
BY_NEED: Final[dict[RequiredCaller, frozenset[str]]] = {
    RequiredCaller.ANYBODY: frozenset({*ROLES, "node", "passed on"}),
    RequiredCaller.USER: frozenset({*ROLES, "node", "passed on"}),
    RequiredCaller.READ_ALL: frozenset({"auditor"}),
    RequiredCaller.RESTORE: frozenset({"admin", "node"}),
    RequiredCaller.ADMIN: frozenset({"admin", "node"}),
    RequiredCaller.NODE: frozenset({"node"}),
}
STRANGERS: Final = frozenset({"nobody", "revoked", "stranger"})
METHODS: Final = {
    f"/{service.full_name}/{method.name}": method
    for service in (KV, ADMIN, RECOVERY, RELAY, PEER)
    for method in service.methods
}
ROUNDS: Final = "/cluster.v1.Peer/Rounds"
BATCH: Final = "/kvstore.v1.KV/Batch"
REFUSAL_TIMEOUT_S: Final = 20.0
ALLOWED_TIMEOUT_S: Final = 3.0
"""The timeout of allowed calls, some of which wait for an event that never comes."""
REFUSED: Final = {Code.UNAUTHENTICATED, Code.PERMISSION_DENIED}
LOST: Final = Code.UNAVAILABLE
"""The status code of calls that have no connection."""


def expected(path: str, caller: str) -> Code | None:
    """Returns the code with which the call must be refused, or None if it is allowed."""
    if caller in UNCONNECTED:
        return LOST
    if caller == "nobody" and REQUIRED_CALLERS[path] is RequiredCaller.ANYBODY:
        return None
    if caller in STRANGERS and path != ROUNDS:  # which no token can open
        return Code.UNAUTHENTICATED
    name = path.rpartition("/")[2]
    allowed = KEYS[name][1] if name in KEYS else BY_NEED[REQUIRED_CALLERS[path]]
    return None if caller in allowed else Code.PERMISSION_DENIED


def request_of(path: str) -> Any:
    """Returns a request for keys with the prefix "app/", or one that changes nothing."""
    name = path.rpartition("/")[2]
    if name == "Batch":
        return kv_pb2.BatchRequest(
            partition_ids=[PARTITION],
            kinds=[kv_pb2.SECTION_KIND_READ],
            bodies=[encode_list([KEY])],
        )
    request = GetMessageClass(METHODS[path].input_type)(**KEYS.get(name, ({}, None))[0])
    if name == "Events":
        request.partition_ids.append(PARTITION)
    if name == "Backup":
        request.partition_id = PARTITION
    return request


class DirectCaller:
    """Makes calls over kvstore's own transport."""

    def __init__(self, link: ClientConnection | None) -> None:
        """`link` is None if the connection could not be opened."""
        self._link = link

    async def __call__(self, path: str, request: Any, headers: Headers, timeout_s: float) -> Any:
        """Returns the response, or the first one of a stream. Raises CallFailed."""
        method, data = METHODS[path], request.SerializeToString()
        decode = GetMessageClass(method.output_type).FromString
        if self._link is None:
            raise CallFailed(LOST, "no connection")
        if not method.server_streaming:
            return await self._link.unary(path, data, timeout_s, decode, headers)
        call = self._link.read_stream(path, data, decode, headers)
        try:
            return await call.read()
        finally:
            call.cancel()


class GrpcioCaller:
    """Makes calls over grpcio, as programs in other languages do."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel

    async def __call__(self, path: str, request: Any, headers: Headers, timeout_s: float) -> Any:
        """Returns the response, or the first one of a stream. Raises CallFailed."""
        method = METHODS[path]
        serializers = (
            GetMessageClass(method.input_type).SerializeToString,
            GetMessageClass(method.output_type).FromString,
        )
        try:
            if method.server_streaming:
                stream: Any = self._channel.unary_stream(path, *serializers)
                call = stream(request, timeout=timeout_s, metadata=headers)
                try:
                    return await call.read()
                finally:
                    call.cancel()
            unary: Any = self._channel.unary_unary(path, *serializers)
            return await unary(request, timeout=timeout_s, metadata=headers)
        except grpc.aio.AioRpcError as error:
            raise CallFailed(Code(error.code().value[0]), error.details() or "") from None


async def refusal(
    call: DirectCaller | GrpcioCaller, path: str, request: Any, headers: Headers, timeout_s: float
) -> Code | None:
    """Returns the code with which the caller is denied access, or None if it is not."""
    try:
        response = await call(path, request, headers, timeout_s)
    except CallFailed as error:
        return error.code if error.code in {*REFUSED, LOST} else None
    if isinstance(response, kv_pb2.BatchResponse):
        denied = kv_pb2.SECTION_STATUS_DENIED in response.statuses
        return Code.PERMISSION_DENIED if denied else None
    return None


def grpc_credentials(tls: Tls) -> grpc.ChannelCredentials:
    """Converts TLS files to grpcio credentials."""
    files = [file and Path(file).read_bytes() for file in (tls.ca, tls.key, tls.cert)]
    return grpc.ssl_channel_credentials(*files)


def tls_of(cluster: AuthCluster, caller: str) -> Tls:
    """The files that a caller uses."""
    if caller == "wrong CA":
        return replace(
            cluster.tls("ada"), cert=cluster.folder / "eve.pem", key=cluster.folder / "eve.key"
        )
    name = {"expired": "old", "node": "n1", "passed on": "n1"}.get(caller)
    return cluster.tls(name)


def make_bad_certificates(cluster: AuthCluster) -> None:
    """Creates an expired certificate, and one that another CA has signed."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(certificates, "_CLOCK_SKEW", timedelta(days=9))
        certificates.create_certificates(cluster.certs, [], ["old"], days=-1)
    certificates.create_certificates(cluster.folder, [], ["eve"])


async def make_callers(cluster: AuthCluster) -> dict[str, Headers]:
    """Creates the users, and returns the headers that each caller presents."""
    for user, roles in ROLES.items():
        await cluster.create_user(user, *roles)
    await cluster.create_user("revoked")
    async with cluster.client(certificate="n1") as client:
        await UserManager(client).revoke_token("revoked")
    cluster.tokens["stranger"] = new_token()
    shown = {user: with_token(token).headers for user, token in cluster.tokens.items()}
    return shown | {"passed on": forwarding_login("reader").headers}


def test_the_permission_table_covers_every_rpc() -> None:
    assert METHODS.keys() == REQUIRED_CALLERS.keys()
    assert {path.rpartition("/")[2] for path in METHODS if "/kvstore.v1.KV/" in path} == KEYS.keys()


async def test_each_caller_is_allowed_exactly_the_rpcs_that_its_roles_permit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auth_interceptor, "delay_s", lambda _count: 0.0)
    async with auth_cluster(tmp_path, election_ms=3000) as cluster, AsyncExitStack() as stack:
        make_bad_certificates(cluster)
        shown = await make_callers(cluster)
        async with cluster.client("owner") as owner:
            await owner.put(KEY, "1")
        at_once = asyncio.Semaphore(32)

        async def is_right(call: DirectCaller | GrpcioCaller, path: str, caller: str) -> bool:
            headers, wanted = shown.get(caller, ()), expected(path, caller)
            timeout_s = ALLOWED_TIMEOUT_S if wanted is None else REFUSAL_TIMEOUT_S
            async with at_once:
                found = await refusal(call, path, request_of(path), headers, timeout_s)
            if found is LOST and caller not in UNCONNECTED:  # as where another node leads
                found = None
            if caller == "node":  # either code is a valid refusal for a node
                return (found is None) == (wanted is None)
            return found is wanted

        cells: dict[str, tuple[DirectCaller | GrpcioCaller, str, str]] = {}
        leader = cluster.leader_of(PARTITION)
        for (name, address), caller in product(cluster.addresses.items(), CALLERS):
            tls = tls_of(cluster, caller)
            link = None
            with suppress(ConnectionError if caller in UNCONNECTED else ()):
                link = await connect(address, 20.0, tls=TlsCredentials(tls))
                stack.callback(link.disconnect, "the test is over")
            assert (link is None) == (caller in UNCONNECTED)
            channel = grpc.aio.secure_channel(address, grpc_credentials(tls))
            await stack.enter_async_context(channel)
            for call, path in product((DirectCaller(link), GrpcioCaller(channel)), METHODS):
                if path != BATCH or name == leader:
                    cell = f"{path} by {caller} at {name}, {type(call).__name__}"
                    cells[cell] = call, path, caller
        right = await asyncio.gather(*(is_right(*cell) for cell in cells.values()))
        in_doubt = [name for name, is_so in zip(cells, right, strict=True) if not is_so]
        # Concurrent calls may time out, so the doubtful ones are repeated one at a time.
        wrong = [name for name in in_doubt if not await is_right(*cells[name])]
    assert not wrong, "\n".join(wrong)
