"""A real Redis, a real node with a running gateway, and the command that connects them."""

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from kvstore import Client, LocalCluster
from kvstore.local.plan import HOST
from tests.cli.from_redis.servers import Server, redis_server
from tests.conftest import Command, Finished

LARGE = [b"member %05d" % (number * 7919 % 3000) for number in range(3000)]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=4, data_dir=tmp_path_factory.mktemp("node")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def gateway(node: LocalCluster) -> Iterator[Server]:
    with Server(urlsplit(node.start_redis(timeout_s=60)).port) as server:
        yield server


@pytest.fixture
def kv(node: LocalCluster) -> Iterator[Client]:
    with Client(node.endpoints, timeout_s=60) as client:
        client.delete_range(start=b"")
        yield client


@pytest.fixture
def source(tmp_path: Path) -> Iterator[Server]:
    with redis_server(tmp_path) as server:
        yield server


class Import:
    """Runs the command. `counts` has its counts that are not 0, and `listed` the keys it listed."""

    def __init__(self, command: Command, endpoints: str, url: str) -> None:
        self._command, self._endpoints, self.url = command, endpoints, url

    def plain(self, *options: str) -> Finished:
        shared = ("--endpoints", self._endpoints, "--timeout", "60")
        return self._command(*shared, "import", self.url, *options)

    def __call__(self, *options: str) -> int:
        finished = self.plain("--output", "json", *options)
        assert finished.out, finished.err
        *keys, summary = map(json.loads, finished.out.splitlines())
        self.listed = {each["key"]: each["problem"] for each in keys}
        self.counts = {name: n for name, n in summary.items() if n and name != "seconds"}
        return finished.code


@pytest.fixture
def run(command: Command, node: LocalCluster, kv: Client, source: Server) -> Import:
    return Import(command, node.endpoints, source.url)


def after(monkeypatch: pytest.MonkeyPatch, owner: type, name: str, act: Callable[..., Any]) -> None:
    """Calls `act` with the arguments of each call of an async method, when that has returned."""
    method = getattr(owner, name)

    async def patched(self: Any, *arguments: Any) -> Any:
        result = await method(self, *arguments)
        act(*arguments)
        return result

    monkeypatch.setattr(owner, name, patched)


def fill(server: Server) -> int:
    """Writes small and large keys of every type, and returns their number."""
    redis = server.db()
    redis.mset({b"": b"", b"\xff\xffp": b"\xffKVh\x00", b"marked": b"\xffKV\x00h", "number": 7})
    redis.set("expiring", "v", ex=3600)
    redis.pfadd("visitors", *LARGE)
    redis.geoadd("places", (13.361389, 38.115556, "Palermo", 15.087269, 37.502669, "Catania"))
    for size, members in (("small", LARGE[:3]), ("medium", LARGE[:500]), ("{large}", LARGE)):
        redis.hset(f"{size} hash", mapping={each: each[::-1] for each in members})
        redis.sadd(f"{size} set", *members)
        redis.rpush(f"{size} list", *members, *members[:2])
        redis.zadd(f"{size} zset", {each: at % 50 / 3 for at, each in enumerate(members)})
        redis.expire(f"{size} hash", 3600)
    redis.zadd("small zset", {"low": "-inf", "high": "inf"})
    with redis.pipeline() as pipeline:
        for number in range(1, 301):
            pipeline.xadd("stream", {"n": number, "text": "x" * 50}, id=f"{number}-1")
        pipeline.execute()
    for group in ("workers", "idle"):
        redis.xgroup_create("stream", group, "0")
    redis.xreadgroup("workers", "ada", {"stream": ">"}, count=200)
    redis.xclaim("stream", "workers", "bob", 0, ["2-1"], idle=500_000, retrycount=7)
    redis.xgroup_createconsumer("stream", "workers", "new")
    redis.xack("stream", "workers", "1-1")
    redis.xdel("stream", "3-1", "300-1")  # the first stays pending
    redis.xgroup_create("empty stream", "waiting", "$", mkstream=True)
    server.db(15).set("last", "database")
    return redis.dbsize() + 1


def follow(replica: Server, primary: Server) -> None:
    """Makes `replica` replicate `primary`, and waits until it has the primary's keys."""
    primary.db().config_set("repl-diskless-sync-delay", 0)
    replica.db().replicaof(HOST, primary.port)
    while replica.db().info()["master_link_status"] != "up":
        time.sleep(0.02)
