"""An outage of DNS, and a node that is too distant for one timeout to cover all of connecting."""

import asyncio
import socket
from pathlib import Path
from typing import Any

import pytest

from kvstore import AsyncClient, Unavailable
from kvstore.client.transport.channel import STATUS, DirectChannel, try_call_node
from kvstore.security.tls import TlsCredentials
from tests.network.hosts import Hosts
from tests.support import guarded

pytestmark = pytest.mark.process


async def test_nodes_and_clients_reconnect_while_dns_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_down, real_look_up = False, socket.getaddrinfo

    def look_up(name: str, *more: Any, **options: Any) -> Any:
        if is_down and name.endswith(".test"):
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return real_look_up("127.0.0.1", *more, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    cluster = guarded.AuthCluster(tmp_path)
    for name, address in cluster.addresses.items():
        cluster.addresses[name] = f"{name}.outage.test:{address.rpartition(':')[2]}"
    keys = [f"key/{number}" for number in range(16)]
    try:
        for name in cluster.addresses:
            await cluster.start(name, auth="off")
        async with cluster.client() as kv:
            await asyncio.gather(*(kv.put(key, "before") for key in keys))
            async with cluster.client() as later:  # connections before the founding learn no ids
                await later.status()
            is_down = True
            for name in cluster.addresses:  # this breaks every connection
                await cluster.stop(name)
                await cluster.start(name, auth="off")
                await asyncio.gather(*(kv.put(key, name) for key in keys))
        async with AsyncClient("new.outage.test:1", timeout_s=0.5) as stranger:
            with pytest.raises(Unavailable, match=r"DNS lookup of new\.outage\.test failed"):
                await stranger.get("key")
    finally:
        for name in list(cluster.nodes):
            await cluster.stop(name)


def test_a_short_call_reaches_a_distant_node_with_tls(hosts: Hosts) -> None:
    cluster = hosts.cluster(1, secure=True)
    assert cluster.tls is not None
    tls = TlsCredentials(cluster.tls)
    hosts["n1"].delay(0.4)

    async def ask() -> Any:
        return await try_call_node(DirectChannel(cluster.endpoints, tls), STATUS, STATUS.request())

    assert any(asyncio.run(ask()) for _ in range(2)), "the first attempt may wait for ARP too"
