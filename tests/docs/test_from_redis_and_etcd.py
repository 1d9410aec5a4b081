"""The calls and programs of docs/start/from-redis-and-etcd.md do what the page says."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore import Client, Delete, Get, LocalCluster, Put
from tests.cli.from_redis.servers import redis_server
from tests.conftest import Command

PAGE = (Path(__file__).parents[2] / "docs" / "start" / "from-redis-and-etcd.md").read_text()
PROGRAMS = re.findall(r"^```python\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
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
            eval(call, {"kv": called, "Put": Put, "Get": Get, "Delete": Delete})
            finished = command("--endpoints", node.endpoints, "--timeout", "30", *shlex.split(line))
            assert finished.code == 0, (line, finished.err)
            assert list(called.scan()) == list(typed.scan(end="~")), line


@pytest.mark.parametrize("atomic", ["MSET a 1 b 2", "MGET a b", "DEL a b"])
def test_an_atomic_command_of_redis_is_replaced_by_a_transaction(atomic):
    assert re.search(rf"\| `{atomic}` \| `txn` \| `kv.transaction\(.*` \| `txn ", PAGE)


@pytest.mark.parametrize("program", PROGRAMS, ids=["connect"])
def test_an_example_program_runs(node: LocalCluster, program: str) -> None:
    exec(program, {"endpoints": node.endpoints})


def test_the_commands_import_a_server_and_an_rdb_file(
    node: LocalCluster, command: Command, tmp_path: Path
) -> None:
    def run(line: str, url: str) -> None:
        words = shlex.split(re.sub(r"redis://\S+", url, line), comments=True)
        finished = command("--endpoints", node.endpoints, "--timeout", "30", *words[1:])
        assert finished.code == 0, (line, finished.err)

    *live, from_file = re.findall(r"^kvstore import redis://.*", PAGE, re.MULTILINE)
    (options,) = re.findall(r"^redis-server .* (--dbfilename .*) &$", PAGE, re.MULTILINE)
    with Client(node.endpoints, timeout_s=30) as kv:
        with redis_server(tmp_path) as server:
            server.db().set("greeting", "hello")
            for line in live:
                run(line, server.url)
            assert kv.get("redis/0/greeting") == b"hello"
            server.db().set("greeting", "saved")
            server.db().save()
        with redis_server(tmp_path, *shlex.split(options)) as server:
            run(from_file, server.url)
        assert kv.get("redis/0/greeting") == b"saved"
