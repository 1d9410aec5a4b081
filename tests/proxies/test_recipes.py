"""The recipes of examples/grpc, in the cases that random faults seldom reach."""

import json
import os
import subprocess
from contextlib import AsyncExitStack
from itertools import permutations
from pathlib import Path

import pytest

from kvstore import HistoryGone, LocalCluster
from tests.proxies.programs import EXAMPLES, LANGUAGES, NODE_MODULES, command_of, program
from tests.proxies.rig import NODES, running
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]  # includes compiling grpc-go


async def test_a_former_holder_is_fenced_before_the_new_holder_has_written(tmp_path: Path) -> None:
    async with (
        running(tmp_path, "haproxy-tcp") as rig,
        program("node", rig.endpoints) as node,
        program("go", rig.endpoints) as go,
    ):
        for former, current in permutations((node, go)):
            assert await former.run("lock {a}lock") == "ok"
            assert await current.run("lock {a}lock") == "ok"  # once the TTL has ended
            assert [each.name for each in await rig.judge.locks(prefix="{a}")] == [b"{a}lock"]
            assert await former.run("put {a}data late") == "fenced"
            assert await former.run("unlock") == "ok"
            assert await current.run("put {a}data right") == "ok"
            assert await current.run("unlock") == "ok"


async def test_a_follower_publishes_only_whole_copies_even_after_a_lost_history(
    tmp_path: Path,
) -> None:
    values = {f"{{a}}config/{number}": "on" for number in range(2500)}  # several messages
    async with running(tmp_path, "nginx", "--history-s", "2") as rig, AsyncExitStack() as stack:
        kv = rig.judge
        await kv.put_many(values)
        followers = [
            await stack.enter_async_context(program(each, rig.endpoints)) for each in LANGUAGES
        ]
        for follower in followers:
            assert json.loads(await follower.run("follow {a}config/")) == values
        async with kv.watch(prefix="{a}config/") as watch:
            cursor = watch.cursor

        async def is_history_lost() -> bool:
            try:
                async with kv.watch(cursor=cursor):
                    return False
            except HistoryGone:
                return True

        with rig.hidden(*NODES):
            await kv.delete(values.popitem()[0])
            await until(is_history_lost, within_s=120, every_s=0.3)
        for follower in followers:
            assert json.loads(await follower.read()) == values


def error_of(*command: str | Path, given: str = "") -> str:
    environment = {"PATH": os.environ["PATH"], "NODE_PATH": str(NODE_MODULES)}
    options = {"capture_output": True, "text": True, "timeout": 120, "env": environment}
    return subprocess.run(
        command, input=given, cwd=EXAMPLES / "node", check=False, **options
    ).stderr


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_fenced_write_without_the_tag_of_its_lock_is_refused(
    cluster: LocalCluster, language: str
) -> None:
    given = f"lock recipes/{language}\nput recipes/data 1\n"
    assert "needs the hash tag" in error_of(*command_of(language), cluster.endpoints, given=given)


@pytest.mark.parametrize(
    "call",
    [
        "require('./once').writeOnce(kv, 'id', [])",
        "require('./once').writeOnce(kv, Buffer.from('id'), [{increment: {key: 'count'}}])",
        "require('./lock').acquire(kv, 'lock', 1000)",
        "require('./follow').follow(kv, 'config/')",
    ],
)
def test_node_refuses_a_string_in_place_of_bytes(cluster: LocalCluster, call: str) -> None:
    connect = f"const kv = new (require('./kv').Connection)({cluster.endpoints.split(',')})"
    assert "must be a Buffer" in error_of("node", "-e", f"{connect}; {call}")
