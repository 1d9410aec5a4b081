"""A real Redis server, and the contents of a server or gateway in a form that can be compared."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from redis import ConnectionError as RedisConnectionError
from redis import Redis

from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports


class Server(ExitStack):
    """A Redis or a gateway. `db` returns a client that lives until the end of the block."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self.port, self.url = port, f"redis://{HOST}:{port}"
        self._clients: dict[int, Redis] = {}

    def db(self, number: int = 0) -> Redis:
        if number not in self._clients:
            client = Redis(HOST, self.port, number, socket_timeout=60, protocol=2, retry=None)
            self._clients[number] = self.enter_context(client)
        return self._clients[number]

    def contents(self, number: int = 0) -> dict[bytes, Any]:
        """Returns each key's value, and whether it has a TTL. Thousands of strings take only a few
        round trips, each of which is slow on a busy machine."""
        client = self.db(number)
        names = list(client.scan_iter(count=1000))
        pipeline = client.pipeline(transaction=False)
        for name in names:
            pipeline.type(name).ttl(name).mget(name)
        replies = pipeline.execute()
        rows = zip(names, replies[::3], replies[1::3], replies[2::3], strict=True)
        return {
            name: (string if kind == b"string" else _collection(client, name, kind), ttl > 0)
            for name, kind, ttl, (string,) in rows
        }


def _collection(client: Redis, name: bytes, kind: bytes) -> Any:
    readers = {
        b"hash": lambda: client.hgetall(name),
        b"set": lambda: client.smembers(name),
        b"list": lambda: client.lrange(name, 0, -1),
        b"zset": lambda: client.zrange(name, 0, -1, withscores=True),
        b"stream": lambda: _stream(client, name),
    }
    return readers[kind]()


def _stream(client: Redis, name: bytes) -> Any:
    info = client.xinfo_stream(name)
    groups = [
        (
            group | {"lag": None},  # the gateway counts it even where Redis cannot
            [(c["name"], c["pending"]) for c in client.xinfo_consumers(name, group["name"])],
            [
                (each["message_id"], each["consumer"], each["times_delivered"])
                for each in client.xpending_range(name, group["name"], "-", "+", 10_000)
            ],
        )
        for group in client.xinfo_groups(name)
    ]
    metadata = [info[n] for n in ("last-generated-id", "max-deleted-entry-id", "entries-added")]
    return client.xrange(name), metadata, groups


@contextmanager
def redis_server(folder: Path, *options: str, port: int | None = None) -> Iterator[Server]:
    program = shutil.which("redis-server")
    if not program:
        pytest.skip("needs redis-server: run tests/install_programs.sh")
    port = port or free_ports(HOST, 1)[0]
    line = [program, "--bind", HOST, "--port", str(port), "--save", "", "--databases", "20"]
    with (
        subprocess.Popen([*line, *options], cwd=folder, stdout=subprocess.DEVNULL) as process,
        Server(port) as server,
    ):
        try:
            while not _answers(server):
                assert process.poll() is None, "redis-server has exited"
                time.sleep(0.02)
            yield server
        finally:
            process.kill()


def _answers(server: Server) -> bool:
    with suppress(RedisConnectionError):
        return bool(server.db().info("server"))  # unlike PING, INFO works while Redis loads
    return False
