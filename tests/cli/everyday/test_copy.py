"""`kvstore copy` copies one moment, or refuses and changes nothing."""

import asyncio
import json
import signal
import time

import pytest
import redis

from kvstore import AsyncClient, Client, SnapshotExpired, Unavailable
from kvstore.codec.routing import routing_key
from kvstore.datatools.bulk.putter import Putter
from kvstore.datatools.bulk.special_keys import collection_id_in
from kvstore.datatools.copying.stage import Stage
from kvstore.gateways.redis.collections.sweeper import sweep
from kvstore.gateways.redis.tree.layout import PAGES
from kvstore.local.plan import HOST
from tests.cli.everyday.conftest import SMALL_LIMIT, login, paste, read_only, token_of_user
from tests.conftest import error_line
from tests.redis.processes import gateway

pytestmark = pytest.mark.process

A_TO_B = ("copy", "--prefix", "a/", "--to-prefix", "b/")


def under(kv, prefix):
    return dict(kv.prefixed(prefix).scan())


def before_each(monkeypatch, owner, name, action):
    original = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given: (action(), original(*given))[1])


def test_a_copy_has_values_and_ttls_but_no_locks_messages_or_mirror_state(kvstore, kv):
    data = {b"": b"", b"\xff\0": b"\xff", b"{t}x": b"1", b"ttl": b"2"}
    kv.prefixed("a/").put_many(data)
    kv.put_many({"a/.kvstore-mirror": "?", "a0": "outside"})
    kv.put("a/{channels}/news", "message", ttl=5)
    kv.touch("a/ttl", 1000)
    with kv.lock("a/lock"), kv.lock("b/unrelated"):
        result = json.loads(kvstore(*A_TO_B, "--output", "json").out)
    assert (result["records"], result["locks_left_out"]) == (4, 1)
    assert under(kv, "b/") == data
    assert kv.ttl("b/{t}x") is None
    assert 900 < kv.ttl("b/ttl") <= 1000


def test_a_slow_copy_has_one_moment_and_prolongs_no_ttl(kvstore, kv, monkeypatch):
    kv.put_many({f"a/{number:04}": "old" for number in range(3000)})
    kv.put("a/last", "old", ttl=1000)
    todo = [lambda: (kv.put_many({"a/2999": "new", "a/new": ""}), time.sleep(3))]
    before_each(monkeypatch, Stage, "add", lambda: todo and todo.pop()())
    assert kvstore(*A_TO_B).code == 0
    assert list(under(kv, "b/").values()) == [b"old"] * 3001
    assert kv.ttl("b/last") < kv.ttl("a/last") + 2.9


def test_overwrite_replaces_the_same_names_and_reports_the_others(kvstore, kv):
    kv.put_many({"a/1": "new", "a/2": "new", "b/1": "old", "b/3": "old"})
    dry = kvstore(*A_TO_B, "--overwrite", "--dry-run")
    assert dry.out == b"would copy 2 records, replacing 1\n"
    assert dry.err == "kvstore: the target keeps 1 other key: b/3\n"
    refused = kvstore(*A_TO_B)
    assert (refused.code, under(kv, "b/")) == (5, {b"1": b"old", b"3": b"old"})
    paste(refused.err, "copy")
    assert under(kv, "b/") == {b"1": b"new", b"2": b"new", b"3": b"old"}


def test_a_pattern_selects_the_keys(kvstore, kv):
    kv.put_many({"a/1/state": "", "a/1/log": "", "c/1/state": ""})
    assert kvstore(*A_TO_B, "--match", "*/state").code == 0
    assert list(under(kv, "b/")) == [b"1/state"]


def test_a_slash_at_the_end_of_only_one_prefix_gets_a_warning(kvstore):
    for source, target, meant in (("a/", "b", "--to-prefix b/"), ("a", "b/", "--prefix a/")):
        line = ("copy", "--prefix", source, "--to-prefix", target, "--dry-run")
        assert f"did you mean {meant}?" in kvstore(*line).err


@pytest.mark.parametrize(
    ("words", "code", "reason"),
    [
        ("--to-prefix b/", 2, "needs --prefix"),
        ("--prefix a/", 2, "needs a target"),
        ("--prefix a/ --to b/", 2, "as --to-prefix"),
        ("--prefix a/ --to-prefix b/ --to-token-file t", 2, "--to is missing"),
        ("--prefix a/ --to-prefix a/", 2, "overlap"),
        ("--prefix a/ --to-prefix a/b/", 2, "overlap"),
        ("--prefix a/k --to-prefix a", 2, "overlap"),
        ("--all --to-prefix b/", 2, "overlap"),
        ("--prefix a/ --to localhost:PORT", 2, "overlap"),
        ("--prefix a/ --to-prefix longer/", 5, "key has 4101 bytes"),
        ("--prefix a/ --to-prefix l/", 5, "replace the lock l/k"),
        ("--prefix a/ --to-prefix r/", 5, "read-only: it is a standby"),
        ("--prefix a/ --to-prefix r/k/", 5, "read-only: it is a standby"),
    ],
)
def test_a_refusal_changes_nothing(kvstore, kv, plain, words, code, reason):
    kv.put_many({"a/a": "", "a/k": "", "a/" + "z" * 4094: ""})
    words = words.replace("PORT", plain.endpoints.rpartition(":")[2]).split()
    with kv.lock("l/k"), read_only(plain, b"r/k"):
        before = dict(kv.scan())
        refused = kvstore("copy", *words, "--overwrite")
        assert dict(kv.scan()) == before
    assert (refused.code, reason in error_line(refused)) == (code, True), refused.err


def test_a_lost_snapshot_changes_nothing(kvstore, kv, monkeypatch):
    kv.put_many({f"a/{number}": "" for number in range(3000)})
    calls = iter(range(2999, -1, -1))

    def lose_at_the_end():
        if not next(calls):
            raise SnapshotExpired("the snapshot is lost")

    before_each(monkeypatch, Stage, "add", lose_at_the_end)
    failed = kvstore(*A_TO_B)
    assert (failed.code, kv.count(prefix="b/")) == (3, 0)
    assert error_line(failed).endswith("nothing was copied, so try again")


@pytest.mark.parametrize(
    ("cause", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143), (None, 4)]
)
def test_an_interrupted_copy_prints_the_command_that_finishes_it(
    kvstore, kv, monkeypatch, cause, code
):
    kv.put_many({f"-it's a/{number}": "v" for number in range(2100)})
    kv.put("-it's a/unmatched", "v")
    put_all = Putter.put_all

    async def interrupt_second_batch(putter, client, rows):
        if putter.done:
            if cause is None:
                raise Unavailable("no leader")
            signal.raise_signal(cause)
            await asyncio.sleep(60)
        await put_all(putter, client, rows)

    monkeypatch.setattr(Putter, "put_all", interrupt_second_batch)
    ended = kvstore("copy", "--prefix=-it's a/", "--to-prefix", "$é b/", "--match", "*[0-9]")
    assert (ended.code, kv.count(prefix="$é b/")) == (code, 2048), ended.err
    paste(ended.err, "copy")
    kv.delete("-it's a/unmatched")
    assert under(kv, "$é b/") == under(kv, "-it's a/")


def test_a_copy_to_another_cluster_heeds_its_limit_and_its_rights(
    kvstore, command, kv, secure, tmp_path
):
    kv.put_many({"a/1": "v", "a/2": "v" * (SMALL_LIMIT + 1)})
    to, ca = ("--to", secure.endpoints), str(secure.tls.ca)
    token = token_of_user(command, secure, tmp_path, "--read", "a/1", "--write", "a/1")
    with Client(secure.endpoints, tls=secure.tls, timeout_s=30) as target:
        too_large = kvstore("copy", "--all", *to, *login(secure, "--to-"))
        assert "target: the new key 'a/2': value has" in error_line(too_large)
        kv.put("a/2", "v")
        denied = kvstore("copy", "--prefix=a/", *to, "--to-tls-ca", ca, "--to-token-file", token)
        assert "target: a copy needs the rights" in error_line(denied)
        assert (too_large.code, denied.code, target.count()) == (5, 5, 0)
        target.put("a/1", "old")
        paste(kvstore("copy", "--all", *to, *login(secure, "--to-")).err, "copy")
        assert dict(target.scan()) == {b"a/1": b"v", b"a/2": b"v"}
    partial = command(
        *A_TO_B,
        "--endpoints",
        secure.endpoints,
        "--tls-ca",
        ca,
        "--token-file",
        token_of_user(command, secure, tmp_path, "--read", "a/1", "--read", "b/", "--write", "b/"),
    )
    assert "source: a copy needs the right to read" in error_line(partial)


# --- Redis

NAMES = ("hash", "{tag}list", "stream", "renamed")


def fill(client):
    text = "x" * 100
    client.hset("hash", mapping={f"field{number}": text for number in range(600)})
    client.rpush("{tag}list", *(f"{number}{text}" for number in range(600)))
    with client.pipeline(transaction=False) as pipeline:
        for number in range(1, 200):
            pipeline.xadd("stream", {"payload": text}, id=f"{number}-1")
        pipeline.execute()
    client.sadd("set", *(f"{number}{text}" for number in range(300)))
    client.rename("set", "renamed")
    client.expire("hash", 1000)
    client.set("string", "v")


def contents(client):
    return (
        sorted(client.keys()),
        client.hgetall("hash"),
        client.lrange("{tag}list", 0, -1),
        client.xrange("stream"),
        set(client.smembers("renamed")),
        client.ttl("hash") > 0,
    )


def serving(plain, prefix):
    return gateway("--endpoints", plain.endpoints, "--listen", f"{HOST}:0", "--prefix", prefix)


async def swept(plain, database):
    async with AsyncClient(plain.endpoints, timeout_s=30) as client:
        await sweep(client, database)


def test_a_gateway_serves_its_copied_keys_whose_pages_stay_with_them(kvstore, kv, plain):
    with serving(plain, "first/") as (_, port), redis.Redis(HOST, port) as client:
        fill(client)
        expected = contents(client)
    for source, target in [
        ("first/", "redis/2/"),
        ("redis/2/", "shop/"),
        ("shop/", "{jobs}/"),
        ("{jobs}/", "{other}/"),
        ("{other}/", "last/"),
    ]:
        for again in ((), ("--overwrite",)):
            copied = kvstore("copy", "--prefix", source, "--to-prefix", target, *again)
            assert (copied.code, copied.err) == (0, "")
        database = f"{target}0/".encode()
        asyncio.run(swept(plain, database))
        assert kv.count(prefix=target) == kv.count(prefix=source)
        kv.delete_range(prefix=source)
        for key in (database + name.encode() for name in NAMES):
            pages = list(kv.scan_keys(prefix=database + PAGES + collection_id_in(kv.get(key))))
            assert collection_id_in(kv.get(key))
            assert {routing_key(each) for each in pages} == {routing_key(key)}
        if target in ("shop/", "{jobs}/", "last/"):
            with serving(plain, target) as (_, port), redis.Redis(HOST, port) as client:
                assert contents(client) == expected
                client.rpush("{tag}list", client.lpop("{tag}list"))
                expected = contents(client)

    for words, reason in [
        ("--prefix last/0/h --to-prefix b/0/h", "copy its whole database with --prefix last/0/"),
        ("--prefix last/ --match *hash --to-prefix b/", "copy its whole database"),
        ("--prefix last/0/ --to-prefix b/", "would lie in no database"),
    ]:
        assert reason in error_line(kvstore("copy", *words.split()))
        assert kv.count(prefix="b/") == 0
    assert kvstore("copy", "--prefix", "last/0/", "--to-prefix", "b/3/").code == 0
    with serving(plain, "last/") as (_, port), redis.Redis(HOST, port) as client:
        client.rename("hash", "moved")
    merged = kvstore("copy", "--prefix", "last/0/", "--to-prefix", "b/3/", "--overwrite")
    assert "cannot be merged" in error_line(merged)


@pytest.fixture(scope="module")
def database(plain):
    """The keys and values of a Redis database with large collections, without its prefix."""
    with serving(plain, "filled/") as (_, port), redis.Redis(HOST, port) as client:
        fill(client)
    with Client(plain.endpoints, timeout_s=30) as client:
        return under(client, "filled/0/")


@pytest.mark.parametrize("target", ["empty", "an earlier copy", "a flushed copy"])
def test_a_sweeper_of_the_target_may_run_after_any_batch(
    kvstore, kv, database, monkeypatch, target
):
    kv.prefixed("a/0/").put_many(database)
    assert kvstore(*A_TO_B).code == 0
    expected, put_all = under(kv, "b/"), Putter.put_all
    if target == "empty":
        kv.delete_range(prefix="b/")
    elif target == "a flushed copy":
        kv.delete_many(f"b/0/{name}" for name in NAMES)

    async def put_and_sweep(putter, client, rows):
        await put_all(putter, client, rows)
        await sweep(client, b"b/0/")

    monkeypatch.setattr(Putter, "put_all", put_and_sweep)
    assert kvstore(*A_TO_B, "--overwrite").code == 0
    assert under(kv, "b/") == expected


def test_a_pattern_selects_no_parts_of_other_collections(kvstore, kv, database, tmp_path):
    kv.prefixed("a/0/").put_many({**database, b"user:1": b"v"})
    assert kvstore(*A_TO_B, "--match", "*[0-9]").code == 0
    assert list(under(kv, "b/")) == [b"0/user:1"]
    assert kvstore("export", "--match", "a/*[0-9]", str(file := tmp_path / "a.jsonl")).code == 0
    assert [json.loads(line)["key"] for line in file.read_text().splitlines()] == ["a/0/user:1"]
