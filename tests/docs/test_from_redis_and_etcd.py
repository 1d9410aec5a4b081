"""The calls and programs of docs/from-redis-and-etcd.md do what the page says."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from redis import Redis

from kvstore import Client, LocalCluster
from tests.conftest import Command

PAGE = (Path(__file__).parents[2] / "docs" / "from-redis-and-etcd.md").read_text()
*PROGRAMS, COPY = re.findall(r"^```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
CALLS = re.findall(r"\| `([^`]*kv\.[^`]*)` \| `([^`]*)` \|$", PAGE, re.MULTILINE)
"""Each Python call of the table, with its command."""

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=2, data_dir=tmp_path_factory.mktemp("node")) as cluster:
        yield cluster


def test_each_call_has_the_effect_of_its_command(node: LocalCluster, command: Command) -> None:
    assert len(CALLS) >= 19
    with Client(node.endpoints, timeout_s=30) as typed:
        called = typed.prefixed("~called/")
        typed.delete_range(end="~")
        for call, line in CALLS:
            eval(call, {"kv": called})
            finished = command("--endpoints", node.endpoints, "--timeout", "30", *shlex.split(line))
            assert finished.code == 0, (line, finished.err)
            assert list(called.scan()) == list(typed.scan(end="~")), line


@pytest.mark.parametrize("program", PROGRAMS, ids=["connect", "redis", "etcd"])
def test_an_example_program_runs(node: LocalCluster, program: str) -> None:
    exec(program, {"endpoints": node.endpoints})


def test_the_migration_script_copies_every_redis_type_with_its_ttl(node: LocalCluster) -> None:
    """Another database of the gateway stands in for the Redis server."""
    url = node.start_redis(timeout_s=60)
    address = re.sub(r"/\d*$", "", url)
    with (
        Redis.from_url(f"{address}/1", socket_timeout=60) as source,
        Redis.from_url(f"{address}/0", socket_timeout=60) as target,
    ):
        source.set("string", b"\xff", ex=3600)
        source.hset("hash", mapping={"a": 1, "b": 2})
        source.sadd("set", "a", "b")
        source.zadd("zset", {"a": 1.5})
        source.rpush("list", *range(501))
        source.xadd("stream", {"a": 1}, id="7-1")
        for _ in range(2):
            exec(COPY, {"source": source, "target": target})

        assert target.get("string") == b"\xff"
        assert 3000 < target.ttl("string") < 4000
        assert target.hgetall("hash") == {b"a": b"1", b"b": b"2"}
        assert target.ttl("hash") == -1
        assert target.smembers("set") == {b"a", b"b"}
        assert target.zscore("zset", "a") == 1.5
        assert target.lrange("list", 0, -1) == [b"%d" % number for number in range(501)]
        assert target.xrange("stream") == [(b"7-1", {b"a": b"1"})]
