"""The data directories and backups of earlier releases can be opened and restored completely."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from itertools import islice
from pathlib import Path

import pytest
from redis import Redis

from kvstore import Client, LocalCluster, Put, ScrubVerdict
from kvstore.cluster.errors import LEFT_BEHIND
from kvstore.cluster.levels import BASE_LEVEL, LEVEL
from tests.compat import released
from tests.compat.released import (
    V0_2,
    V0_3,
    V0_4,
    V0_16,
    Release,
    for_each_release,
    for_releases_since,
)
from tests.conftest import Command
from tests.redis.processes import gateway
from tests.support.waiting import block_until

pytestmark = pytest.mark.process


def _no_replica_lags(kv: Client) -> bool:
    lags = [group.lag for group in kv.status().partitions]
    return all(lag is not None and not any(lag.values()) for lag in lags)


def _records(kv: Client) -> dict[str, list[object]]:
    return {
        released.hex_or_digest(key): released.as_listed(record)
        for key, record in kv.scan_records(consistency="session")
        if key not in released.UNLISTED
    }


def _assert_serves_all_data_and_features(kv: Client, release: Release) -> None:
    assert kv.get("after-n3") == b"n3 lacks this"
    kv.count()  # shows the session the newest revision of each partition
    assert _records(kv) == release.records()
    block_until(lambda: kv.status().level >= BASE_LEVEL)
    with kv.watch("{a}new") as changes, kv.snapshot() as before:
        kv.transaction(then=[Put(f"{{{tag}}}new", "x") for tag in "abcdef"])
        assert next(changes).value == b"x"
        assert before.get("{a}new") is None


def _assert_a_ttl_has_run_on_since_the_recording(kv: Client, release: Release) -> None:
    session = release.read("more")["long_session"]
    elapsed_s = time.time() - session["written_s"]
    if elapsed_s > 100:  # otherwise this machine's clock is behind the recording
        assert session["ttl_s"] - kv.ttl("session/long") == pytest.approx(elapsed_s, abs=100)


@for_each_release
def test_a_stored_cluster_with_a_lost_node_serves_all_data_and_features(
    release: Release, tmp_path: Path
) -> None:
    with (
        release.cluster_without(tmp_path, "n2") as cluster,
        Client(cluster.endpoints, timeout_s=30) as kv,
    ):
        _assert_serves_all_data_and_features(kv, release)


@for_each_release
def test_a_stored_cluster_with_a_lost_majority_can_be_recovered(
    release: Release, tmp_path: Path, command: Command
) -> None:
    with release.cluster_without(tmp_path, "n2", "n3") as cluster:
        at = ("--endpoints", cluster.endpoints)
        block_until(lambda: b"kvstore recover" in command("status", *at).out)
        recovered = command("recover", "--lost", "n2,n3", "--yes", "--timeout", "30", *at)
        assert recovered.code == 0, recovered.err
        with Client(cluster.endpoints, timeout_s=30) as kv:
            _assert_serves_all_data_and_features(kv, release)


@for_each_release
def test_a_cluster_stored_by_a_release_serves_all_its_data(
    release: Release, tmp_path: Path
) -> None:
    with release.cluster(tmp_path) as cluster, Client(cluster.endpoints, timeout_s=30) as kv:
        kv.merge_token(release.read("records")["token"])
        assert _records(kv) == release.records()
        assert kv.get("after-n3") == b"n3 lacks this"
        assert kv.get("session/short") is None
        if release.level >= V0_16.level:
            _assert_a_ttl_has_run_on_since_the_recording(kv, release)
        block_until(lambda: _no_replica_lags(kv))
        block_until(lambda: kv.status().level == LEVEL)
        kv.put("after-n3", "n3 has this")
        assert kv.get("after-n3") == b"n3 has this"


@for_releases_since(V0_16, having="left_behind.tar.xz")
def test_a_recovery_keeps_the_write_of_a_node_that_a_release_has_left_behind(
    release: Release, tmp_path: Path, command: Command
) -> None:
    """The volumes of n2 and n3 were rolled back to the value "old", and served before n1 came."""
    with release.cluster_without(tmp_path, name="left_behind") as cluster:
        at = ("--endpoints", cluster.endpoints)
        block_until(lambda: LEFT_BEHIND.encode() in command("status", *at).out)
        recovered = command("recover", "--rolled-back", "--yes", "--timeout", "30", *at)
        assert recovered.code == 0, recovered.err
        with Client(cluster.endpoints, timeout_s=30) as kv:
            assert kv.get("key") == b"new"


@for_releases_since(V0_2)
def test_cursors_users_and_roles_of_a_release_still_work(
    release: Release, tmp_path: Path, command: Command
) -> None:
    stored = release.read("more")
    with release.cluster(tmp_path) as cluster, Client(cluster.endpoints, timeout_s=30) as kv:
        keys = kv.scan_keys(cursor=stored["scan_cursor"])
        assert [key.decode() for key in keys] == stored["keys_after_scan_cursor"]

        expected = stored["changes_after_cursor"]
        with kv.watch(cursor=stored["watch_cursor"]) as watch:
            changes = [[each.kind, each.key.decode()] for each in islice(watch, len(expected))]
            assert sorted(changes) == expected
            kv.put("app/new", "x")
            assert next(watch).key == b"app/new"

        at = ("--endpoints", cluster.endpoints, "--timeout", "30", "--output", "json")
        users = json.loads(command("user", "list", *at).out)["users"]
        assert {user["user"]: user["roles"] for user in users} == stored["users"]
        roles = json.loads(command("role", "list", *at).out)["roles"]
        assert roles == [{"role": "app", "read": ["app/"], "write": ["app/"], "admin": False}]


def _as_listed(redis: Redis, key: bytes) -> list[object]:
    """Returns a Redis key as in redis.json: its type, a digest, and whether it has a TTL."""
    kind = redis.type(key).decode()
    match kind:
        case "string":
            content = redis.get(key)
        case "hash":
            content = sorted(redis.hgetall(key).items())
        case "set":
            content = sorted(redis.smembers(key))
        case "list":
            content = redis.lrange(key, 0, -1)
        case "zset":
            content = list(map(tuple, redis.zrange(key, 0, -1, withscores=True)))
        case _:
            content = [(name, list(fields.items())) for name, fields in redis.xrange(key)]
            if key.startswith(b"group:"):
                pending = redis.xpending_range(key, "workers", "-", "+", 9999)
                names = "message_id", "consumer", "times_delivered"
                content = [content, [tuple(each[name] for name in names) for each in pending]]
    return [kind, sha256(repr(content).encode()).hexdigest(), redis.pttl(key) > 0]


@contextmanager
def _redis_of(release: Release, folder: Path) -> Iterator[Redis]:
    """A connection to today's gateway, in front of the stored cluster of `release`."""
    with (
        release.cluster(folder) as cluster,
        gateway("--endpoints", cluster.endpoints, "--listen", "127.0.0.1:0") as (_, port),
        Redis(port=port, host="127.0.0.1", socket_timeout=60) as redis,
    ):
        yield redis


@for_releases_since(V0_3, having="redis.json")
def test_redis_data_of_a_release_can_be_read_and_changed(release: Release, tmp_path: Path) -> None:
    stored = release.read("redis")
    with _redis_of(release, tmp_path) as redis:
        assert {key.decode(): _as_listed(redis, key) for key in redis.scan_iter()} == stored["keys"]
        assert redis.evalsha(stored["script"], 1, "number") == 42
        assert redis.hset("hash:large", "new", 1) == redis.sadd("set:large", "new") == 1
        assert redis.zadd("zset:large", {"new": 1}) == 1
        assert redis.rpush("{list}:large", "last") == 3301
        assert redis.xadd("stream:large", {"n": 1}, id="9000-0") == b"9000-0"


@for_releases_since(V0_4, having="redis.json")
def test_consumer_groups_hyperloglogs_and_places_of_a_release_still_work(
    release: Release, tmp_path: Path
) -> None:
    """A consumer has read 2,000 of the 2,003 entries, and has acknowledged the first one."""
    with _redis_of(release, tmp_path) as redis:
        [(_, unread)] = redis.xreadgroup("workers", "b", {"group:large": ">"})
        assert [name for name, _ in unread] == [b"2001-0", b"2002-0", b"2003-0"]
        assert redis.xclaim("group:large", "workers", "b", 0, ["2-0"], justid=True) == [b"2-0"]
        assert redis.xack("group:large", "workers", "1-0", "3-0") == 1
        consumers = redis.xpending("group:large", "workers")["consumers"]
        assert {each["name"]: each["pending"] for each in consumers} == {b"a": 1997, b"b": 4}

        assert redis.pfadd("visitors", *range(5000)) == 0
        assert redis.pfcount("visitors") == pytest.approx(5000, rel=0.02)

        near = redis.geosearch("places", longitude=2, latitude=49, radius=100, unit="km")
        assert near == [b"Paris"]
        assert redis.geodist("places", "Berlin", "Paris", "km") == pytest.approx(876, abs=2)


def test_a_cluster_that_crashed_on_fenced_transactions_starts_again(tmp_path: Path) -> None:
    """Its log holds a committed and a refused transaction, on which nodes of 0.2.0 stop."""
    with (
        V0_2.cluster(tmp_path, "stopped_cluster") as cluster,
        Client(cluster.endpoints, timeout_s=30) as kv,
    ):
        assert dict(kv.scan(prefix="{")) == {b"{%c}/present" % tag: b"x" for tag in b"abcdef"}
        assert {*kv.scan_keys(prefix="order/")} == {b"order/%d" % number for number in range(100)}
        block_until(lambda: all(node.open_transactions == 0 for node in kv.status().nodes))
        kv.put_many({f"{{{tag}}}/former": "free again" for tag in "abcdef"})
        block_until(lambda: {group.verdict for group in kv.scrub()} == {ScrubVerdict.AGREED})
        nodes = kv.status().nodes
        assert [(node.scrub_mismatches, node.rebuilds) for node in nodes] == [(0, 0)] * 3


@for_each_release
def test_a_backup_of_a_release_is_restored_completely(
    release: Release, tmp_path: Path, command: Command
) -> None:
    backup = release.unpack_backup(tmp_path)
    with LocalCluster(nodes=1, partitions=8) as cluster:
        at = ("--endpoints", cluster.endpoints, "--timeout", "30")
        finished = command("restore", str(backup), "--verify", *at)
        assert finished.code == 0, finished.err
        with Client(cluster.endpoints, timeout_s=30) as kv:
            _assert_has_all_values(kv, release)


@for_releases_since(V0_4, having="archive.tar.xz")
@pytest.mark.parametrize(("is_at_time", "archived"), [(True, b"step 2"), (False, b"step 3")])
def test_a_continuous_backup_of_a_release_is_restored_to_a_time_and_to_its_end(
    release: Release, is_at_time: bool, archived: bytes, tmp_path: Path, command: Command
) -> None:
    release.unpack("archive", tmp_path)
    when = ("--at", (release.folder / "archive.time").read_text().strip()) if is_at_time else ()
    with LocalCluster(nodes=1, partitions=8) as cluster:
        at = ("--endpoints", cluster.endpoints, "--timeout", "30")
        finished = command("restore", str(tmp_path / "archive"), *when, "--verify", *at)
        assert finished.code == 0, finished.err
        with Client(cluster.endpoints, timeout_s=30) as kv:
            assert kv.get("archived") == archived
            _assert_has_all_values(kv, release)


@for_releases_since(V0_4, having="archive.tar.xz")
def test_a_continuous_backup_of_a_release_shows_what_a_key_held(
    release: Release, tmp_path: Path, command: Command
) -> None:
    release.unpack("archive", tmp_path)
    backup, when = f"--backup={tmp_path / 'archive'}", (release.folder / "archive.time").read_text()
    assert command("get", "archived", backup, "--at", when.strip()).out == b"step 2"
    lines = command("history", "archived", backup).out.splitlines()
    assert [line.split(b"\t")[-1] for line in lines[:2]] == [b"step 3", b"step 2"]


def _assert_has_all_values(kv: Client, release: Release) -> None:
    found = {released.hex_or_digest(key): value for key, value in kv.scan()}
    values = {key: fields[0] for key, fields in release.records().items()}
    assert {key: released.hex_or_digest(found[key]) for key in values} == values
