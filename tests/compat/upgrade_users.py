"""Upgrades a cluster with users node by node, and rotates a token at each stage."""

import asyncio
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

from kvstore import AsyncClient, LocalCluster, OutcomeUnknown, Tls, Unavailable
from kvstore.client.admin.access import GET_ACCESS, UserManager
from kvstore.client.transport.channel import DirectChannel, call_once
from kvstore.generated.kvstore.v1 import admin_pb2, kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.security.access import Role
from kvstore.security.login import RELOAD_INTERVAL_S, with_token
from kvstore.security.tls import TlsCredentials
from tests.compat.released import RELEASED

PUT = Method(kv_pb2.PutRequest, kv_pb2.PutResponse)
CALLS = [
    (GET_ACCESS, admin_pb2.GetAccessRequest()),
    *((PUT, kv_pb2.PutRequest(key=b"app/%d" % each, value=b"x")) for each in range(8)),
]
"""Calls that nodes forward, to the meta leader and to the leaders of several partitions."""


async def _verdict(cluster: LocalCluster, node: str, token: str, *call: Any) -> Code:
    """Repeats a call through `node` until it is served or refused."""
    tls = TlsCredentials(Tls(cluster.tls.ca))
    async with asyncio.timeout(120):
        while True:
            channel = DirectChannel(cluster.addresses[node], tls, with_token(token))
            try:
                await call_once(channel, *call, 20.0)
            except CallFailed as error:
                if error.code in (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED):
                    return error.code
                await asyncio.sleep(0.1)
            else:
                return Code.OK


async def _verdicts(cluster: LocalCluster, token: str) -> set[Code]:
    calls = [_verdict(cluster, node, token, *call) for node in cluster.node_ids for call in CALLS]
    return set(await asyncio.gather(*calls))


async def _keep_working(kv: AsyncClient) -> None:
    """Raises if it is ever refused."""
    while True:
        with suppress(Unavailable, OutcomeUnknown):
            await kv.put("app/old/key", "x")
            await kv.delete_range(prefix="app/old/")
        await asyncio.sleep(0.02)


async def upgrade_with_users(cluster: LocalCluster, users: UserManager, file: Path) -> None:
    def store(token: str) -> None:
        file.with_suffix(".new").write_text(token)
        file.with_suffix(".new").replace(file)

    def put_with_the_release() -> None:
        flags = f"--endpoints={cluster.endpoints}", f"--tls-ca={cluster.tls.ca}", "--timeout=60"
        command = RELEASED, "-P", "-m", "kvstore", "put", "app/1", "x", f"--token-file={file}"
        subprocess.run((*command, *flags), check=True, cwd=file.parent)

    await users.set_role(Role("app", (b"app/",), (b"app/",), is_admin=True))
    await users.add("app")
    await users.grant("app", "app")
    store(token := await users.new_token("app"))
    async with AsyncClient(cluster.endpoints, tls=Tls(cluster.tls.ca), token=file) as kv:
        load = asyncio.create_task(_keep_working(kv))
        try:
            for node in cluster.node_ids:
                await asyncio.to_thread(cluster.stop, node)
                await asyncio.to_thread(cluster.start, node)
                assert await _verdicts(cluster, token) == {Code.OK}
                old, token = token, await users.new_token("app")
                assert await _verdicts(cluster, token) == {Code.OK}
                store(token)
                await asyncio.sleep(2 * RELOAD_INTERVAL_S)
                await users.revoke_token("app", old)
                await asyncio.to_thread(put_with_the_release)
                await asyncio.sleep(1.0)  # the time that the manual gives a revocation
                assert await _verdicts(cluster, old) == {Code.UNAUTHENTICATED}
                assert not load.done(), load.exception()
        finally:
            load.cancel()
            await asyncio.wait([load])
