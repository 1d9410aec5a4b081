"""An import overwrites only what an import wrote."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgpack
import pytest
from redis import Redis
from xxhash import xxh3_64_intdigest

from kvstore import AsyncClient, Client, LocalCluster, Unavailable
from kvstore.datatools.from_redis import journal
from kvstore.datatools.from_redis.address import parse_url
from kvstore.datatools.from_redis.copier import DatabaseCopier, Mode
from kvstore.datatools.from_redis.journal import Journal
from kvstore.datatools.from_redis.source import RedisSource
from kvstore.datatools.from_redis.tally import Tally
from kvstore.datatools.from_redis.target import STAGING, GatewayTarget
from tests.cli.from_redis.conftest import LARGE, Import, after, fill
from tests.cli.from_redis.servers import Server
from tests.conftest import error_line

pytestmark = pytest.mark.process

CHANGED = "not copied: it has changed in kvstore since it was imported; --overwrite copies it"
DELETED = "not copied: it was deleted in kvstore since it was imported; --overwrite copies it"
FOREIGN = "not copied: no import wrote its value in kvstore; --overwrite copies it"


def test_an_import_after_the_cutover_lists_and_keeps_writes_of_every_type(
    run: Import, source: Server, gateway: Server
) -> None:
    fill(source)
    run()
    redis = gateway.db()
    redis.incr("number")
    redis.persist("expiring")
    redis.expire("marked", 3600)
    redis.pfadd("visitors", *range(100))
    redis.hset("small hash", "new", "field")
    redis.expire("medium hash", 3590)
    redis.srem("medium set", LARGE[0])
    redis.lpop("{large} list")
    redis.zincrby("{large} zset", 1, LARGE[5])
    redis.expire("{large} set", 3600)
    redis.xack("stream", "workers", "5-1")
    changed = ["number", "expiring", "marked", "visitors", "small hash", "medium hash"]
    changed += ["medium set", "{large} list", "{large} zset", "{large} set", "stream"]
    deleted = ["", "small list", "medium zset", "{large} hash", "empty stream"]
    redis.delete(*deleted)
    source.db().set("own", "of Redis")
    redis.set("own", "of a program")
    expected = gateway.contents()
    problems = dict.fromkeys(changed, CHANGED) | dict.fromkeys(deleted, DELETED) | {"own": FOREIGN}
    for _ in range(2):
        assert (run(), run.listed) == (1, problems)
    assert gateway.contents() == expected

    assert (run("--overwrite"), run.counts["copied"]) == (0, len(problems))
    assert gateway.contents() == source.contents()
    source.db().set("own", "imported now")
    source.db().lpop("{large} list")
    assert (run(), run.counts["copied"]) == (0, 2)


def test_a_write_counts_even_if_an_import_once_wrote_the_same_value(
    run: Import, source: Server, gateway: Server
) -> None:
    for value in ("first", "second"):
        source.db().mset({"earlier": value, "same": value})
        source.db().set("lease", "ada", ex=100)
        run()
    source.db().set("same", "third")
    gateway.db().mset({"earlier": "first", "same": "second"})
    gateway.db().delete("lease")
    gateway.db().set("lease", "ada", ex=5000)
    assert (run(), run.listed) == (1, dict.fromkeys(["earlier", "same", "lease"], CHANGED))


def test_reading_a_hyperloglog_is_no_write(run: Import, source: Server, gateway: Server) -> None:
    source.db().pfadd("visitors", "ada")
    run()
    assert gateway.db().pfcount("visitors") == 1
    source.db().pfadd("visitors", "bob")
    assert (run(), gateway.db().pfcount("visitors")) == (0, 2)


def test_a_copy_that_has_expired_is_created_again(run: Import, source: Server, kv: Client) -> None:
    source.db().set("session", "v", px=1500)
    run()
    source.db().set("session", "v", ex=3600)
    while kv.exists("redis/0/session"):
        time.sleep(0.05)
    while run():  # the entry's partition may have a later clock
        assert run.listed == {"session": DELETED}
    assert run.counts == {"copied": 1}


def test_an_equal_key_of_a_program_is_neither_taken_over_nor_created_again(
    run: Import, source: Server, gateway: Server
) -> None:
    for server in (source, gateway):
        server.db().mset({"changed": 1, "deleted": 1})
    assert (run(), run.counts) == (0, {"unchanged": 2})
    source.db().set("changed", 2)
    gateway.db().delete("deleted")
    assert (run(), run.listed) == (1, {"changed": CHANGED, "deleted": DELETED})


def test_a_listed_key_that_a_program_deletes_is_not_created_again(
    run: Import, source: Server, gateway: Server, kv: Client
) -> None:
    source.db().set("session", "old", ex=3600)
    source.db().xadd("log", {"by": "Redis"})
    names = ["session", "log"]
    gateway.db().mset(dict.fromkeys(names, "new"))
    for _ in range(2):
        assert (run(), run.listed) == (1, dict.fromkeys(names, FOREIGN))
    ttls = {kv.ttl(key) for key in kv.scan_keys(prefix="redis/imports/")}
    assert [3000 < each <= 3630 for each in ttls if each is not None] == [True]
    gateway.db().delete(*names)
    assert (run(), run.listed) == (1, dict.fromkeys(names, DELETED))
    assert gateway.db().dbsize() == 0
    assert (run("--overwrite"), run.counts) == (0, {"copied": 2})


def test_overwrite_takes_over_an_equal_key(run: Import, source: Server, gateway: Server) -> None:
    for server in (source, gateway):
        server.db().set("key", 1)
    assert (run("--overwrite"), run.counts) == (0, {"unchanged": 1})
    source.db().set("key", 2)
    assert (run(), run.counts) == (0, {"copied": 1})
    assert "--verify writes nothing" in error_line(run.plain("--overwrite", "--verify"))


RACES: dict[str, tuple[Callable[[Redis], Any], Callable[[Redis], Any]]] = {
    "create": (lambda r: r.set("new", "Redis"), lambda r: r.set("new", "program")),
    "put": (lambda r: r.set("key", "Redis"), lambda r: r.set("key", "program")),
    "put and delete": (lambda r: r.set("key", "Redis"), lambda r: r.delete("key")),
    "touch": (lambda r: r.expire("key", 100), lambda r: r.set("key", "program")),
    "delete": (lambda r: r.delete("key"), lambda r: r.set("key", "program")),
    "collection": (lambda r: r.xadd("log", {"by": "Redis"}), lambda r: r.expire("log", 1000)),
}


@pytest.mark.parametrize("race", RACES)
def test_a_write_between_the_read_and_the_commit_of_an_import_is_kept(
    run: Import, source: Server, gateway: Server, kv: Client, monkeypatch: Any, race: str
) -> None:
    def write_once(names: list[bytes], *_entries: object) -> None:
        if not expected and (race != "delete" or names == [b"key"]):
            in_kvstore(gateway.db())
            expected.update(gateway.contents())

    in_redis, in_kvstore = RACES[race]
    expected: dict[bytes, Any] = {}
    source.db().mset({"key": "old", "other": "old"})
    source.db().xadd("log", {"by": "first"})
    run()
    in_redis(source.db())
    source.db().set("other", "new")
    after(monkeypatch, Journal, "read", write_once)
    assert (run(), len(run.listed)) == (1, 1)
    assert gateway.contents() == expected | {b"other": (b"new", False)}
    assert kv.count(prefix=b"redis/0/" + STAGING) == 0


def test_an_interrupted_import_resumes_with_exactly_the_keys_that_it_did_not_write(
    run: Import, source: Server, gateway: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_arguments: object) -> None:
        raise Unavailable("no majority")

    source.db().mset(dict.fromkeys(LARGE, "v"))
    with monkeypatch.context() as patch:
        after(patch, Journal, "commit", fail)
        assert run.plain().code == 3
    written = gateway.db().keys()
    assert 0 < len(written) < len(LARGE)
    gateway.db().delete(written[0])
    assert (run(), run.listed) == (1, {written[0].decode(): DELETED})
    assert gateway.db().dbsize() == len(LARGE) - 1


async def copy(source: Server, node: LocalCluster) -> Tally:
    redis, tally = RedisSource(parse_url(source.url), 60), Tally(lambda *_: None, print)
    async with AsyncClient(node.endpoints, timeout_s=60) as client:
        target = GatewayTarget(client, b"redis/", 1 << 20)
        await redis.connect()
        await DatabaseCopier(redis, target, 0, tally, Mode.COPY).run()
        await asyncio.gather(redis.aclose(), target.aclose())
    return tally


@pytest.mark.parametrize("options", [(), ("--overwrite",)])
def test_a_stalled_import_does_not_undo_a_newer_one(
    run: Import, source: Server, gateway: Server, node: LocalCluster, monkeypatch: Any, options: Any
) -> None:
    def overtake(_collections: object) -> None:
        if source.db().get("new") == b"older":
            source.db().mset({"imported": "newer", "new": "newer"})
            with ThreadPoolExecutor() as thread:
                assert thread.submit(asyncio.run, copy(source, node)).result().copied == 2

    source.db().set("imported", "first")
    run()
    source.db().mset({"imported": "older", "new": "older"})
    after(monkeypatch, GatewayTarget, "encode", overtake)  # Redis has just been read
    assert (run(*options), run.counts) == (0, {"unchanged": 2})
    assert gateway.db().mget("imported", "new") == [b"newer", b"newer"]


def test_two_imports_at_once_write_each_key_once(
    run: Import, source: Server, gateway: Server, node: LocalCluster
) -> None:
    async def copy_twice() -> list[Tally]:
        return list(await asyncio.gather(copy(source, node), copy(source, node)))

    fill(source)
    source.db().mset(dict.fromkeys(LARGE, "v"))
    first, second = asyncio.run(copy_twice())
    assert (first.listed, second.listed) == (0, 0)
    # On a busy machine a TTL can begin late, and the other import then corrects it.
    counts = source.db().info("keyspace")["db0"]
    assert 0 <= first.copied + second.copied - counts["keys"] <= counts["expires"]
    assert gateway.contents() == source.contents()
    source.db().flushall()
    assert (run("--overwrite"), gateway.db().dbsize()) == (0, 0)


@pytest.mark.parametrize("path", ["", "/0"])
def test_a_flush_after_the_cutover_deletes_nothing_without_overwrite(
    run: Import, source: Server, gateway: Server, path: str
) -> None:
    source.db().mset({"only copy": 1, "changed": 1})
    run.url += path
    run()
    gateway.db().set("changed", 2)
    source.db().flushall()
    if path:
        source.db(1).set("of another program", 1)
    for _ in range(2):
        assert (run(), run.counts) == (1, {"listed": 2})
        assert "has been flushed" in run.listed["only copy"]
    assert gateway.db().mget("only copy", "changed") == [b"1", b"2"]
    assert (run("--overwrite"), run.counts) == (1, {"deleted": 1, "listed": 1})
    assert gateway.db().keys() == [b"changed"]


def test_a_journal_of_release_0_4_0_guards_writes_and_deletes(
    run: Import, source: Server, gateway: Server, kv: Client
) -> None:
    names = [b"updated", b"gone", b"changed", b"changed back", b"deleted"]
    server = source.url.removeprefix("redis://"), source.db().info()["run_id"]
    for value in (b"1", b"2"):  # two runs of that release
        record = (1, *server, [(name, xxh3_64_intdigest(value)) for name in names])
        kv.put(b"redis/imports/0/" + value * 24, msgpack.packb(record))
        kv.put_many({b"redis/0/" + name: value for name in names})
    source.db().mset(dict.fromkeys(names, 2) | {b"updated": 3})
    source.db().delete("gone")
    gateway.db().mset({"changed": 9, "changed back": 1})
    gateway.db().delete("deleted")
    assert (run(), run.counts) == (1, {"copied": 1, "deleted": 1, "listed": 3})
    assert gateway.db().mget(names) == [b"3", None, b"9", b"1", None]
    assert kv.count(prefix="redis/imports/") == kv.count(prefix="redis/imports/0/keys/") == 4


@pytest.mark.parametrize("new_keys", [0, 1, 300])
def test_an_import_keeps_the_copies_of_a_database_that_redis_has_mostly_lost(
    run: Import, source: Server, gateway: Server, new_keys: int
) -> None:
    source.db().mset({f"user:{number}": 1 for number in range(100)})
    source.db(1).mset({f"job:{number}": 1 for number in range(5)})
    source.db(2).set("other", 1)
    run()
    source.db().flushdb()
    source.db(1).delete(*source.db(1).keys())
    for number in range(new_keys):
        source.db().set(f"new:{number}", 1)
    for _ in range(2):
        assert (run(), run.counts["listed"]) == (1, 100)
    assert (gateway.db().dbsize(), gateway.db(1).dbsize()) == (100 + new_keys, 0)
    assert (run("--overwrite"), run.counts["deleted"]) == (0, 100)


def test_copies_that_keep_expiring_during_an_import_do_not_hold_up_the_others(
    run: Import, source: Server, kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def expire_one(names: list[bytes], *_entries: object) -> None:
        """Aborts each transaction of many keys, as frequent expiries do."""
        if len(names) > 20 and (name := next((n for n in names if n in copied), None)):
            copied.remove(name)
            kv.delete(b"redis/0/" + name)

    copied = {b"session:%d" % number for number in range(100)}
    for name in copied:
        source.db().set(name, "old", ex=3600)
    run()
    for name in copied:
        source.db().set(name, "new", ex=7200)
    monkeypatch.setattr(journal, "_GRACE_MS", 4_000_000)  # so a deleted key looks expired
    after(monkeypatch, journal.Journal, "read", expire_one)
    assert (run(), run.counts) == (0, {"copied": 100})
    assert len(copied) > 90
