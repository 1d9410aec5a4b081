"""`kvstore import redis://…`, from a real Redis into a real node with a running gateway."""

import asyncio
import signal
import ssl
import subprocess
import time
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from redis.asyncio import Redis as AsyncRedis

from kvstore import AsyncClient, Client, LocalCluster, Unavailable
from kvstore.cli.files import redis_import
from kvstore.console.printing import OutputLost
from kvstore.datatools.from_redis import spool
from kvstore.datatools.from_redis.source import RedisSource
from kvstore.datatools.from_redis.target import STAGING, GatewayTarget
from kvstore.gateways.redis.collections.sweeper import sweep
from kvstore.gateways.redis.tree.layout import PAGES
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.security.certificates import create_certificates
from tests.cli.from_redis.conftest import LARGE, Import, after, fill, follow
from tests.cli.from_redis.servers import Server, redis_server
from tests.conftest import error_line

pytestmark = pytest.mark.process


def test_all_types_arrive_and_a_second_run_writes_nothing(
    run: Import, source: Server, gateway: Server, kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(spool, "PAGE_BYTES", 50_000)
    keys = fill(source)
    assert (run(), run.counts) == (0, {"copied": keys})
    for database in (0, 15):
        assert gateway.contents(database) == source.contents(database)
    copy = gateway.db()
    assert 3000 < copy.ttl("expiring") <= 3600 >= copy.ttl("{large} hash") > 3000
    assert list(copy.hgetall("small hash")) == LARGE[:3]
    (claimed,) = copy.xpending_range("stream", "workers", "-", "+", 9, "bob")
    assert 499_000 < claimed["time_since_delivered"] < 800_000

    visitors = source.db().pfcount("visitors")  # Redis now caches the count in the value
    before = list(kv.scan_records())
    assert (run(), run.counts) == (0, {"unchanged": keys})
    assert (run("--verify"), run.counts) == (0, {"equal": keys})
    assert list(kv.scan_records()) == before

    assert copy.pfcount("visitors") == visitors
    for redis in (source.db(), copy):  # the copies are usable, not merely readable
        assert redis.delete("visitors")
        assert redis.geodist("places", "Palermo", "Catania") == 166274.1516
        assert redis.hset("{large} hash", mapping={LARGE[9]: "changed", "new": "field"}) == 1
        assert redis.zrem("{large} zset", *LARGE[::100]) == redis.srem("{large} set", *LARGE[:30])
        assert len(redis.xreadgroup("workers", "new", {"stream": ">"})[0][1]) == 99
    assert gateway.contents() == source.contents()


def test_verify_lists_each_change_and_a_second_run_copies_only_those(
    run: Import, source: Server, gateway: Server
) -> None:
    keys, redis = fill(source), source.db()
    run()
    run()  # on a busy machine a TTL can begin late, and this run corrects it
    redis.set("number", 8)
    redis.set("new", "key")
    redis.pfadd("visitors", *range(100))
    redis.hset("small hash", LARGE[0], "changed")
    redis.lmove("{large} list", "{large} list")
    redis.zincrby("{large} zset", 1, LARGE[5])
    redis.xclaim("stream", "workers", "bob", 0, ["150-1"], justid=True)
    redis.delete("small set", "{large} set", "medium list")
    redis.set("medium list", "now a string")
    redis.persist("expiring")
    redis.expire("{large} hash", 7200)
    redis.expire("marked", 7200)
    source.db(15).flushdb()
    different = ["number", "small hash", "{large} list", "{large} zset", "stream", "medium list"]
    assert run("--verify") == 1
    assert run.listed == {
        "new": "only in Redis",
        "visitors": "the value differs",
        **dict.fromkeys(different, "the value differs"),
        **dict.fromkeys(["expiring", "{large} hash", "marked"], "the TTL differs"),
        **dict.fromkeys(["small set", "{large} set", "last"], "only in kvstore"),
    }
    assert (run(), run.counts) == (0, {"copied": 11, "deleted": 3, "unchanged": keys - 13})
    assert (gateway.contents(), gateway.contents(15)) == (source.contents(), {})
    assert run("--verify") == 0


def test_an_import_whose_output_is_lost_does_not_claim_to_be_done(
    run: Import, source: Server, gateway: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose(_line: str) -> None:
        raise OutputLost(OSError("No space left on device"))

    source.db().mset({"changed": 1, "stays": 1})
    run()
    gateway.db().set("changed", "by a program")
    source.db().delete("changed")
    monkeypatch.setattr(redis_import, "write_line", lose)
    assert run.plain().code == 4


def test_a_key_is_deleted_only_while_it_has_a_value_that_an_import_wrote(
    run: Import, source: Server, gateway: Server, kv: Client
) -> None:
    source.db().mset({"changed": 1, "twice": 1, "stays": 1})
    run()
    source.db().set("twice", 2)
    run()
    gateway.db().mset({"changed": "by a program", "own": "key"})
    source.db().delete("changed", "twice")
    assert (run(), run.counts) == (1, {"deleted": 1, "listed": 1, "unchanged": 1})
    assert "has changed in kvstore" in run.listed["changed"]
    assert sorted(gateway.db().keys()) == [b"changed", b"own", b"stays"]
    assert kv.count(prefix="redis/imports/") == 1


def test_a_restarted_or_different_server_deletes_nothing(
    run: Import, gateway: Server, source: Server, tmp_path: Path
) -> None:
    with redis_server(tmp_path) as first:
        first.db().set("precious", "v")
        run.url = first.url
        run()
    run.url = source.url
    assert (run(), run.counts) == (0, {})
    assert f"imported from {HOST}:{first.port} were left alone" in run.plain().err
    with redis_server(tmp_path, port=first.port):
        run.url = first.url
        assert run() == 1
    assert "Redis has restarted" in run.listed["precious"]
    assert gateway.db().get("precious") == b"v"


def test_a_restart_during_the_import_deletes_nothing(
    run: Import, source: Server, kv: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def restart() -> None:
        source.db().shutdown(nosave=True)
        source.enter_context(redis_server(tmp_path, port=source.port))

    source.db().set("precious", "v")
    run()
    after(monkeypatch, RedisSource, "connect", restart)
    assert "has restarted or failed over during the import" in error_line(run.plain())
    assert kv.get("redis/0/precious") == b"v"


@pytest.mark.parametrize("is_promoted", [False, True])
def test_a_replica_whose_primary_has_restarted_empty_deletes_nothing(
    run: Import, source: Server, kv: Client, tmp_path: Path, is_promoted: bool
) -> None:
    (folder := tmp_path / "primary").mkdir()
    with redis_server(folder) as primary:
        primary.db().mset({"precious": "v", "deleted": "v"})
        follow(source, primary)
        run()
        primary.db().delete("deleted")
        assert primary.db().wait(1, 60_000) == 1
        assert (run(), run.counts) == (0, {"unchanged": 1, "deleted": 1})
    with redis_server(folder, port=primary.port) as primary:
        follow(source, primary)
        if is_promoted:
            source.db().replicaof("NO", "ONE")
        assert (source.db().dbsize(), run()) == (0, 1)
    assert "restarted or failed over" in run.listed["precious"]
    assert kv.get("redis/0/precious") == b"v"


def test_deletes_are_followed_after_a_replica_has_connected_to_the_server(
    run: Import, source: Server, tmp_path: Path
) -> None:
    source.db().set("deleted", "v")
    run()
    with redis_server(tmp_path) as replica:
        follow(replica, source)
    source.db().delete("deleted")
    assert (run(), run.counts) == (0, {"deleted": 1})


def test_a_replica_without_its_primary_is_refused(
    run: Import, source: Server, tmp_path: Path
) -> None:
    with redis_server(tmp_path) as primary:
        follow(source, primary)
    while source.db().info()["master_link_status"] != "down":
        time.sleep(0.02)
    assert "replica without a link to its primary" in error_line(run.plain("--verify"))


def test_a_server_that_is_loading_is_refused(run: Import, source: Server, tmp_path: Path) -> None:
    source.db().mset(dict.fromkeys(LARGE, "v"))
    source.db().save()
    slowly = ("--key-load-delay", "50000", "--loading-process-events-interval-bytes", "1024")
    with redis_server(tmp_path, *slowly) as loading:
        run.url = loading.url
        assert "is loading its data" in error_line(run.plain())


def test_a_gateway_is_not_imported_into_itself(run: Import, gateway: Server, kv: Client) -> None:
    run.url = gateway.url
    for options in ((), ("--verify",)):
        assert "is a kvstore gateway" in error_line(run.plain(*options))


def test_keys_that_do_not_fit_are_listed_and_the_rest_goes_on(
    run: Import, source: Server, gateway: Server
) -> None:
    redis, too_large = source.db(), bytes((1 << 20) + 1)
    redis.mset({"fits": too_large[1:], "string": too_large, "n" * 5000: "v", "small": "v"})
    redis.rpush("list", "first", too_large)
    source.db(16).set("beyond", "v")
    assert (run(), run.counts) == (1, {"copied": 2, "listed": 4})
    assert set(run.listed) == {"string", "list", "n" * 5000, "beyond"}
    assert sorted(gateway.db().keys()) == [b"fits", b"small"]
    line = b"database 16, key beyond: not copied: the gateway has only the databases 0 to 15\n"
    assert line in run.plain().out


def test_types_of_modules_and_ttls_of_fields_are_reported(
    run: Import, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Redis 7.0 has neither, so its replies are rewritten."""
    call = RedisSource._call

    async def newer(self: RedisSource, database: int, *words: Any) -> Any:
        reply = await call(self, database, *words)
        if words[0] == "INFO":
            return reply.replace(b",avg_ttl", b",subexpiry=2,avg_ttl")
        return reply.replace(b"\xa6stream", b"\xa9ReJSON-RL") if isinstance(reply, bytes) else reply

    monkeypatch.setattr(RedisSource, "_call", newer)
    source.db().hset("hash", "field", "v")
    finished = run.plain()
    assert finished.code == 1
    assert "2 hashes of database 0 have fields with TTLs" in finished.err
    source.db().xadd("document", {"a": 1})
    run()
    assert run.listed == {"document": "not copied: the gateway lacks the type ReJSON-RL"}


def test_a_prefix_and_a_database_can_be_chosen(run: Import, source: Server, kv: Client) -> None:
    source.db(0).set("other", "v")
    source.db(3).mset({f"key {number}": number for number in range(2500)})
    run.url += "/3"
    assert "database 0 is left out" in run.plain("--prefix", "{app}/").err
    assert kv.count(prefix="{app}/3/") == 2500 == kv.count() - kv.count(prefix="{app}/imports/")
    source.db(3).flushdb()
    assert run("--prefix", "{app}/", "--overwrite") == 0
    assert (run.counts, kv.count()) == ({"deleted": 2500}, 0)


def test_an_interrupted_copy_leaves_the_old_collection_and_no_lasting_garbage(
    run: Import,
    source: Server,
    gateway: Server,
    kv: Client,
    node: LocalCluster,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def sweep_database() -> None:
        async with AsyncClient(node.endpoints, timeout_s=60) as client:
            await sweep(client, b"redis/0/")

    def fail_once_staged(*_arguments: object) -> None:
        if kv.count(prefix=b"redis/0/" + STAGING):
            raise Unavailable("no majority")

    source.db().rpush("list", "old")
    run()
    source.db().rpush("list", *LARGE)
    monkeypatch.setattr(spool, "PAGE_BYTES", 50_000)
    with monkeypatch.context() as patch:
        after(patch, GatewayTarget, "_run", fail_once_staged)
        assert run.plain().code == 3
    assert gateway.contents() == {b"list": ([b"old"], False)}
    asyncio.run(sweep_database())
    assert kv.count(prefix=b"redis/0/" + PAGES) > 0  # an import may still be at work
    (staged,) = kv.scan_keys(prefix=b"redis/0/" + STAGING)
    assert 0 < kv.ttl(staged) <= 600
    kv.delete(staged)
    asyncio.run(sweep_database())
    assert list(kv.scan_keys(prefix="redis/0/")) == [b"redis/0/list"]

    assert run() == 0
    asyncio.run(sweep_database())
    assert gateway.contents() == source.contents()
    pages = kv.scan_keys(prefix=b"redis/0/" + PAGES)
    assert len({kv.read(key).receipt.partition for key in [*pages, b"redis/0/list"]}) == 1


def test_ctrl_c_ends_an_import_that_waits_for_redis(
    run: Import, source: Server, kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute = AsyncRedis.execute_command

    async def interrupted(self: AsyncRedis, *words: Any) -> Any:
        if words[0].startswith("EVAL"):
            signal.raise_signal(signal.SIGINT)
        return await execute(self, *words)

    source.db().set("key", "v")
    monkeypatch.setattr(AsyncRedis, "execute_command", interrupted)
    assert (run.plain().code, kv.count()) == (130, 0)


def test_progress_advances_within_a_large_collection(
    run: Import, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def recorded(total: int, **_names: str) -> Any:
        return nullcontext(lambda position, _keys: shares.append(position / total))

    shares: list[float] = []
    monkeypatch.setattr(redis_import, "progress", recorded)
    source.db().rpush("list", *LARGE)
    run()
    assert shares == sorted(shares)
    assert (len(set(shares)) > 5, shares[-1]) == (True, 1)


def test_a_damaged_copy_is_found_and_replaced(run: Import, source: Server, kv: Client) -> None:
    source.db().sadd("set", *LARGE)
    run()
    kv.delete(min(kv.scan_keys(prefix=b"redis/0/" + PAGES)))
    assert (run("--verify"), run(), run("--verify")) == (1, 0, 0)


def test_collections_may_change_while_they_are_read(
    run: Import, source: Server, gateway: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def change(_database: int, *words: Any) -> None:
        if words[0] == "HSCAN":
            source.db().set("replaced", "by a string")
        elif words[0] == "LRANGE":
            source.db().delete("deleted")

    source.db().hset("replaced", mapping=dict.fromkeys(LARGE, "v"))
    source.db().rpush("deleted", *LARGE)
    after(monkeypatch, RedisSource, "_call", change)
    assert run() == 0
    assert gateway.contents() == {b"replaced": (b"by a string", False)}


def test_members_that_a_scan_repeats_count_once(
    run: Import, source: Server, gateway: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    pages = RedisSource.pages

    async def twice(*arguments: Any) -> Any:
        async for page in pages(*arguments):
            yield page
            yield page

    monkeypatch.setattr(RedisSource, "pages", twice)
    source.db().hset("hash", mapping=dict.fromkeys(LARGE, "v"))
    assert (run(), run("--verify")) == (0, 0)
    assert gateway.db().hlen("hash") == len(LARGE)


def test_no_reply_of_redis_is_much_larger_than_a_page(
    run: Import, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    call, sizes = RedisSource._call, []

    async def measured(*arguments: Any) -> Any:
        reply = await call(*arguments)
        sizes.append(len(repr(reply)))
        return reply

    monkeypatch.setattr(RedisSource, "_call", measured)
    value = "x" * 50_000
    source.db().mset(dict.fromkeys(range(80), value))
    source.db().rpush("list", *[value] * 80)
    assert (run(), run.counts) == (0, {"copied": 81})
    assert max(sizes) < 1_500_000


def test_a_ttl_keeps_running_during_the_import(
    run: Import, source: Server, kv: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    source.db().set("key", "v", ex=1000)
    source.db().set("for ever", "v", ex=10**10)
    after(monkeypatch, GatewayTarget, "encode", lambda _collections: time.sleep(0.5))
    run()
    assert kv.ttl("redis/0/key") <= 999.5
    assert run("--verify") == 0


def test_the_documented_rights_suffice_and_the_password_is_never_shown(
    run: Import, source: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = fill(source)
    source.db().execute_command("ACL SETUSER ada on >secret ~* +@read +info +select")
    run.url = source.url.replace("//", "//ada:secret2@")
    wrong = run.plain()
    run.url = source.url.replace("//", "//ada@")
    monkeypatch.setenv("REDISCLI_AUTH", "secret")
    denied = run.plain()
    source.db().execute_command("ACL SETUSER ada +eval")
    right = run.plain()
    assert (wrong.code, denied.code, right.code) == (5, 5, 0)
    assert "REDISCLI_AUTH" in error_line(wrong)
    assert "+eval" in error_line(denied)
    assert b"keys: %d copied" % keys in right.out
    assert "secret" not in repr((wrong, denied, right))


def test_tls_checks_the_certificate_of_the_server(run: Import, kv: Client, tmp_path: Path) -> None:
    create_certificates(tmp_path, ["server"], hosts=[HOST])
    plain_port, port = free_ports(HOST, 2)
    options = f"--tls-port {port} --tls-cert-file server.pem --tls-key-file server.key"
    options += " --tls-auth-clients no"
    with redis_server(tmp_path, *options.split(), port=plain_port) as server:
        server.db().set("key", "v")
        run.url = f"rediss://{HOST}:{port}"
        assert "certificate verify failed" in error_line(run.plain())
        run.url += f"?ssl_ca_certs={tmp_path}/ca.pem"
        assert run() == 0
    assert kv.get("redis/0/key") == b"v"


def test_a_ca_that_openssl_has_made_passes_the_strict_defaults_of_python_3_13(
    run: Import, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def strict_context() -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict_context)
    (tmp_path / "names").write_text(f"subjectAltName=IP:{HOST}")
    new_key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout"
    for line in (
        f"req -x509 {new_key} ca.key -out ca.pem -subj /CN=ca",
        f"req {new_key} server.key -out server.csr -subj /CN=server",
        "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -set_serial 1 -extfile names"
        " -out server.pem",
    ):
        subprocess.run(["openssl", *line.split()], cwd=tmp_path, check=True, capture_output=True)
    plain_port, port = free_ports(HOST, 2)
    options = f"--tls-port {port} --tls-cert-file server.pem --tls-key-file server.key"
    with redis_server(tmp_path, *options.split(), "--tls-auth-clients", "no", port=plain_port):
        run.url = f"rediss://{HOST}:{port}?ssl_ca_certs={tmp_path}/ca.pem"
        assert run() == 0


def test_a_cluster_node_and_a_stopped_server_are_explained(run: Import, tmp_path: Path) -> None:
    port, bus_port = free_ports(HOST, 2)
    options = ("--cluster-enabled", "yes", "--cluster-port", str(bus_port))
    with redis_server(tmp_path, *options, port=port) as server:
        run.url = server.url
        assert "runs in cluster mode" in error_line(run.plain())
    finished = run.plain()
    assert finished.code == 3
    assert error_line(finished).startswith(f"Redis at {HOST}:{port}: ")
