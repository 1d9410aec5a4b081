"""An import says what it could not learn from the server, and why."""

import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from redis import ResponseError

from kvstore.datatools.from_redis.source import RedisSource
from kvstore.local.plan import HOST
from tests.cli.from_redis.conftest import LARGE, Import, after, follow
from tests.cli.from_redis.servers import Server, redis_server
from tests.conftest import error_line

pytestmark = pytest.mark.process


@pytest.mark.parametrize("evidence", ["a shared key", "the replication id"])
def test_deletes_before_a_failover_to_another_address_are_listed_once(
    run: Import, source: Server, gateway: Server, tmp_path: Path, evidence: str
) -> None:
    (folder := tmp_path / "replica").mkdir()
    with redis_server(folder) as replica:
        source.db().set("revoked", "v")
        if evidence == "a shared key":  # the first replica changes the id, here after the import
            source.db(1).set("shared", "v")
            run()
        follow(replica, source)
        run()
        source.db().delete("revoked")
        while replica.db().exists("revoked"):
            time.sleep(0.02)
        replica.db().replicaof("NO", "ONE")
        run.url = replica.url
        assert (run(), list(run.listed)) == (1, ["revoked"])
        assert "failed over" in run.listed["revoked"]
        assert (run(), gateway.db().get("revoked")) == (0, b"v")
        replica.db().set("revoked", "again")
        assert (run(), gateway.db().get("revoked")) == (0, b"again")


@pytest.mark.parametrize(
    ("create", "read", "change"),
    [
        ("RPUSH", "LRANGE", "LPOP key"),
        ("RPUSH", "LRANGE", "LMOVE key key LEFT RIGHT"),
        ("RPUSH", "LRANGE", "RPUSH key new"),
        ("SADD", "SSCAN", "SPOP key"),
        ("HSET", "HSCAN", "HSET key new field"),
        ("XADD key 1-1", "XRANGE", "XGROUP CREATE key group 0"),
    ],
)
def test_a_collection_that_changes_while_it_is_read_is_listed(
    run: Import, source: Server, monkeypatch: Any, create: str, read: str, change: str
) -> None:
    def change_once(_database: int, *words: Any) -> None:
        if words[0] == read and changes:
            source.db().execute_command(*changes.pop().split())

    changes = [change]
    source.db().execute_command(*(create if " " in create else f"{create} key").split(), *LARGE)
    after(monkeypatch, RedisSource, "_call", change_once)
    assert run() == 1
    assert "changed in Redis while it was read" in run.listed["key"]
    assert (run(), run("--verify")) == (0, 0)


def test_a_server_without_memory_and_config_is_imported(
    run: Import, gateway: Server, tmp_path: Path
) -> None:
    options = ("--rename-command", "MEMORY", "", "--rename-command", "CONFIG", "")
    with redis_server(tmp_path, *options) as server:
        server.db().hset("small", "name", "ada")
        server.db().zadd("long", dict.fromkeys(LARGE[:200], 1))
        server.db().rpush("heavy", *[bytes(50_000)] * 3)
        run.url = server.url
        finished = run.plain()
        assert (finished.code, gateway.contents()) == (0, server.contents())
    assert "does not copy notify-keyspace-events" in finished.err


@pytest.mark.parametrize("name", ["EVAL", "SCAN", "HGETALL"])
def test_a_missing_command_is_named(run: Import, tmp_path: Path, name: str) -> None:
    names = ["EVAL", "EVAL_RO"] if name == "EVAL" else [name]
    options = [word for each in names for word in ("--rename-command", each, "")]
    with redis_server(tmp_path, *options) as server:
        server.db().hset("user", "name", "ada")
        run.url = server.url
        line = error_line(finished := run.plain())
    assert (finished.code, name in line, "+@read" in line) == (2, True, False)
    assert len(line) < 300


def test_a_command_that_a_script_may_not_call_is_a_matter_of_rights(
    run: Import, source: Server
) -> None:
    source.db().hset("user", "name", "ada")
    source.db().execute_command("ACL SETUSER default -hgetall")
    line = error_line(finished := run.plain())
    assert (finished.code, "HGETALL" in line, "+@read" in line) == (5, True, True)


def test_an_import_needs_no_right_to_write_and_goes_on_while_writers_are_paused(
    run: Import, source: Server, gateway: Server
) -> None:
    source.db().hset("user", "name", "ada")
    source.db().execute_command("ACL SETUSER reader on >secret %R~* +@read +eval_ro +info +select")
    run.url = source.url.replace("//", "//reader:secret@")
    source.db().execute_command("CLIENT PAUSE 60000 WRITE")
    try:
        assert run() == 0
    finally:
        source.db().execute_command("CLIENT UNPAUSE")
    assert gateway.db().hget("user", "name") == b"ada"


def test_a_busy_server_is_unavailable(run: Import, source: Server) -> None:
    source.db().config_set("lua-time-limit", 1)
    with socket.create_connection((HOST, source.port)) as script:
        script.sendall(b'EVAL "while true do end" 0\r\n')
        with suppress(ResponseError):
            while source.db().ping():
                time.sleep(0.01)
        line = error_line(finished := run.plain())
    assert (finished.code, "BUSY" in line, "+@read" in line) == (3, True, False)


def test_the_setting_for_notifications_is_reported(run: Import, source: Server) -> None:
    assert run.plain().err == ""
    source.db().config_set("notify-keyspace-events", "Ex")
    for options in ((), ("--verify",)):
        finished = run.plain(*options)
        assert finished.code == 0
        assert "CONFIG SET notify-keyspace-events xE" in finished.err
