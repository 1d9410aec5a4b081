"""Connections and watches that end leave no reference cycles, which a busy node would keep for
long (kvstore/system/collector.py)."""

import gc
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient
from kvstore.client.watch.feed import FeedSubscription
from kvstore.client.watch.subscribers import FeedSubscriber
from kvstore.client.watch.watch_run import WatchRun
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.http2.served_call import ServedCall
from kvstore.net.http2.serving import ServerConnection
from kvstore.server.service.kv.plain_watch import WatchCalls
from kvstore.server.service.rpc.handlers import KV, service_methods
from tests.client.fake_cluster import running
from tests.service.local_server import LocalServer, link_of
from tests.support.certs import Certs
from tests.support.waiting import until

KINDS = (ServerConnection, ServedCall, WatchRun, FeedSubscription, FeedSubscriber)


def alive() -> set[type]:
    return set(map(type, gc.get_objects())).intersection(KINDS)


@pytest.mark.usefixtures("without_collections")
@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_a_watcher_that_leaves_is_freed_without_a_collection(
    tmp_path: Path, is_encrypted: bool
) -> None:
    tls = Certs(tmp_path).of("n1") if is_encrypted else None
    async with (
        running() as cluster,
        AsyncClient(cluster.endpoints, random=Random(1)) as kv,
        LocalServer(more=[service_methods(KV, WatchCalls(lambda: kv))], tls=tls) as door,
    ):
        dialer = door.dialer(tls)
        link = await link_of(dialer)
        request = pb.WatchRequest(prefix=b"a").SerializeToString()
        stream = link.read_stream("/kvstore.v1.KV/Watch", request, bytes)
        await stream.read()
        await kv.put("a", "1")
        await stream.read()
        assert alive() == set(KINDS)
        await dialer.close()
        await until(lambda: not alive())
