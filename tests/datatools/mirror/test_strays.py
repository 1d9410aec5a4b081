"""A standby refuses the writes of other clients, or keeps them. Nothing else stops its mirror."""

import json
from collections.abc import Iterator
from itertools import count

import pytest

from kvstore import InvalidArgument, Put, ReadOnly
from kvstore.client.admin.read_only import lift_read_only, read_only_prefixes
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror import updates
from kvstore.datatools.mirror.claims import Diverged
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.datatools.mirror.sites import Process, Sites, crash, numbered, start, two_sites
from tests.redis.server.conftest import Peer

KEYS = numbered(10)
STRAY_WRITES = {
    "new key": lambda kv: kv.put("0003/new", "stray"),
    "binary key": lambda kv: kv.put(b"0003/\xff\x01\x9a", "stray"),
    "put": lambda kv: kv.put("0003", "stray"),
    "delete": lambda kv: kv.delete("0003"),
    "ttl": lambda kv: kv.touch("0003", 1000),
}


@pytest.fixture
def forgetful() -> Iterator[Sites]:
    """Two clusters that keep their changes for three seconds."""
    with two_sites(a={"history_s": 3}, b={"history_s": 3}) as sites:
        yield sites


def outlast_history(sites: Sites) -> None:
    """Makes both `forgetful` clusters drop their changes so far, by writes outside `0`."""
    for _ in range(2):
        sites.wait(12)
        for client in (sites.kv.a, sites.kv.b):
            sites.run(client.put_many(numbered(30, prefix=b"other/")))
    sites.wait(12)


def stop_message(process: Process) -> str:
    with pytest.raises(Diverged) as stopped:
        process.result()
    assert "restore --replace" not in str(stopped.value)
    return str(stopped.value)


@pytest.mark.parametrize("write", STRAY_WRITES)
@pytest.mark.parametrize("follower", ["mirror", "restarted mirror", "switchover"])
def test_a_stray_write_stops_the_mirror_until_it_is_told_to_overwrite(
    sites: Sites, follower: str, write: str
) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put_many(KEYS))
    process = sites.mirror()
    process.catch_up()
    if follower != "mirror":
        process.end_process()
    sites.run(STRAY_WRITES[write](b))
    sites.run(a.put("0003", "later"))
    kept = sites.contents(b)
    if follower != "mirror":
        process = sites.switchover() if follower == "switchover" else sites.mirror()
    message = stop_message(process)
    assert all(words in message for words in ("b'0003", "kvstore promote", "--overwrite"))
    assert stop_message(sites.mirror(read_only=True)) == f"target: {message}"
    assert sites.contents(b) == kept
    for client in (a, b):
        assert not sites.run(read_only_prefixes(client))
    sites.mirror_once(overwrite=True)
    assert not sites.differences()


@pytest.mark.parametrize("mirror_restarts", [False, True])
def test_a_returning_source_erases_no_write_of_its_outage(
    sites: Sites, mirror_restarts: bool
) -> None:
    sites.run(sites.kv.a.put("balance", "100"))
    mirror = sites.mirror()
    mirror.catch_up()
    crash(sites.a)
    sites.run(sites.kv.b.put_many(written := numbered(50) | {b"balance": b"70"}))
    sites.wait(20)
    if mirror_restarts:
        mirror.end_process()
    start(sites.a)
    sites.wait(2)
    stop_message(sites.mirror() if mirror_restarts else mirror)
    assert sites.promote(sites.kv.b).strays
    assert sites.contents(sites.kv.b, reserved=True) == written


@pytest.mark.parametrize("write", STRAY_WRITES)
def test_a_stray_write_is_found_after_the_history_is_gone(forgetful: Sites, write: str) -> None:
    sites = forgetful
    sites.run(sites.kv.a.put_many(KEYS))
    sites.mirror_once(b"0")
    sites.run(STRAY_WRITES[write](sites.kv.b))
    sites.run(sites.kv.a.put("0004", "later"))
    outlast_history(sites)
    kept, mirror = sites.contents(sites.kv.b), sites.mirror(b"0")
    assert "b'0003" in stop_message(mirror)
    assert "comparing all keys" in mirror.warnings[0]
    assert sites.contents(sites.kv.b) == kept


def test_a_standby_without_any_history_keeps_a_stray_put() -> None:
    with two_sites(b={"history_bytes": 0}) as sites:
        mirror = sites.mirror()
        for value in "123":
            sites.run(sites.kv.a.put("key", value))
            mirror.catch_up()
        sites.run(sites.kv.b.put("key", "stray"))
        sites.run(sites.kv.a.put("key", "later"))
        stop_message(mirror)
        assert sites.contents(sites.kv.b) == {b"key": b"stray"}


def test_a_standby_that_refuses_watches_can_be_promoted() -> None:
    with two_sites(b={"history_s": 0}) as sites:
        mirror = sites.mirror()
        sites.until(lambda: mirror.warnings)
        sites.run(sites.kv.b.put("key", "stray"))
        assert sites.promote(sites.kv.b, force=True).strays == (b"key",)
        assert sites.contents(sites.kv.b, reserved=True) == {b"key": b"stray"}


def test_a_stray_write_stops_the_first_copy(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(updates, "COPY_S_PER_MARK", 0)
    sites.run(sites.kv.a.put_many(KEYS))
    mirror = sites.mirror()
    sites.until(lambda: mirror.mirror._changes)
    sites.run(sites.kv.b.put("0009", "stray"))
    stop_message(mirror)
    assert sites.run(sites.kv.b.get("0009")) == b"stray"


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("successor", ["mirror", "promote"])
def test_a_stored_increment_overwrites_no_write_that_came_after_its_mirror_died(
    sites: Sites, successor: str
) -> None:
    mirror = sites.mirror()
    mirror.catch_up()
    sites.run(sites.kv.a.transaction(then=[Put(*each) for each in KEYS.items()]))
    sites.until(lambda: mirror.mirror.target.state.has_whole_increment)
    mirror.end_process()
    sites.run(sites.kv.b.put("0003", "stray"))
    if successor == "mirror":
        stop_message(sites.mirror())
    assert sites.promote(sites.kv.b).strays == (b"0003",)
    assert sites.contents(sites.kv.b, reserved=True) == KEYS | {b"0003": b"stray"}


def test_a_promotion_vouches_for_a_standby_whose_keys_have_only_expired(sites: Sites) -> None:
    mirror = sites.mirror()
    mirror.catch_up()
    sites.run(sites.kv.a.put_many(KEYS, ttl=5))
    sites.run(sites.kv.a.put("lasting", "v"))
    mirror.catch_up()
    mirror.end_process()
    sites.wait(10)
    assert not sites.promote(sites.kv.b).strays
    assert not sites.kv.warnings


def test_a_read_only_standby_refuses_writes_until_it_is_promoted(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.mirror_once(b"app/", read_only=True)
    sites.run(a.put_many(keys := numbered(10, prefix=b"app/")))
    sites.mirror_once(b"app/")
    for key in keys:
        with pytest.raises(ReadOnly, match="standby of a1:"):
            sites.run(b.delete(key))
    sites.run(b.put("own", "v"))
    assert not sites.promote(b, b"app/").strays
    assert sites.contents(b, reserved=True) == keys | {b"own": b"v"}
    sites.run(b.delete_many(keys))


def test_a_running_mirror_protects_its_standby_again_after_a_recovery(sites: Sites) -> None:
    b, mirror = sites.kv.b, sites.mirror(read_only=True)
    mirror.catch_up()
    # A recovery replaces lost partitions by empty ones, which have no read-only entry.
    sites.run(lift_read_only(b, b""))
    sites.run(b.put(STATE_KEY_SUFFIX, sites.state(b).changed(target_recovery_index=1).encode()))
    mirror.catch_up()
    with pytest.raises(ReadOnly):
        sites.run(b.put("key", "stray"))


def test_a_mirror_that_stalls_before_it_protects_a_standby_cannot_lock_a_promoted_one(
    sites: Sites,
) -> None:
    sites.mirror_once()
    mirror = sites.mirror(read_only=True)
    require_claim, checks = mirror.mirror.target.require_claim, []

    async def stall_after_the_check() -> None:
        await require_claim()
        checks.append(mirror.loop.pause())

    mirror.mirror.target.require_claim = stall_after_the_check
    sites.until(lambda: checks)
    sites.promote(sites.kv.b)
    mirror.loop.resume()
    sites.until(mirror.task.done)
    assert not sites.run(read_only_prefixes(sites.kv.b))


@pytest.mark.usefixtures("small_batches")
@pytest.mark.parametrize("keys", [3, 12], ids=["transactions", "stored increments"])
@pytest.mark.parametrize("loses_history", [False, True])
def test_a_mirror_that_is_killed_at_any_moment_knows_its_own_writes(
    forgetful: Sites, keys: int, loses_history: bool
) -> None:
    sites, a, values = forgetful, forgetful.kv.a, count()

    def change_source() -> None:
        value = next(values)
        sites.run(a.put_many(numbered(keys, b"%d" % value), ttl=[None, 1000][value % 2]))
        sites.run(a.delete(b"%04d" % (value % keys)))

    for steps in range(0, 12, 1 + 2 * loses_history):
        change_source()
        mirror = sites.mirror(b"0")
        sites.until(lambda mirror=mirror: mirror.mirror._changes or mirror.task.done())
        sites.wait(steps * 0.006)
        assert not mirror.task.done(), mirror.task.exception()
        mirror.end_process()
        if loses_history:
            outlast_history(sites)
    sites.mirror_once(b"0")
    assert not sites.differences(b"0")


def test_harmless_writes_and_other_prefixes_do_not_stop_a_mirror(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put_many({"app/key": "v", "web/key": "v"}))
    mirrors = [sites.mirror(b"app/"), sites.mirror(b"web/")]
    for each in mirrors:
        each.catch_up()
    mirrors[0].loop.pause()
    sites.run(b.put_many({"app/key": "v", "app/probe": "v", "own": "v"}))
    sites.run(b.delete("app/probe"))
    mirrors[0].loop.resume()
    sites.run(a.put("web/key", "later"))
    for each in mirrors:
        each.catch_up()
    assert sites.differences() == {b"own": "only in the target"}


@pytest.mark.parametrize("read_only", [False, True])
def test_a_gateway_that_reads_the_standby_does_not_stop_its_mirror(
    sites: Sites, read_only: bool
) -> None:
    async def ask(site, *requests: str) -> list[object]:
        client = sites.kv.client(site)
        async with RedisGateway(lambda _token: client, GatewaySettings()) as gateway:
            return await Peer(gateway).pipeline(*requests)

    sets = (f"SET key{number} v" for number in range(50))
    sites.run(ask(sites.a, "CONFIG SET notify-keyspace-events KEAm", *sets))
    mirror = sites.mirror(read_only=read_only)
    mirror.catch_up()
    assert sites.run(ask(sites.b, "GET key1", "GET absent", "SCAN 0 COUNT 5"))[:2] == [b"v", None]
    mirror.catch_up()
    mirror.end_process()
    sites.run(ask(sites.b, "SCAN 0 COUNT 7"))
    sites.mirror_once()
    assert not sites.promote(sites.kv.b).strays


def leave_state_of_release_0_5_0(sites: Sites) -> None:
    state = json.loads(sites.run(sites.kv.b.get(STATE_KEY_SUFFIX)))
    del state["checked"], state["unfinished"]
    sites.run(sites.kv.b.put(STATE_KEY_SUFFIX, json.dumps(state)))


@pytest.mark.parametrize("write", STRAY_WRITES)
def test_a_stray_write_from_before_the_mirrors_upgrade_is_kept(sites: Sites, write: str) -> None:
    sites.run(sites.kv.a.put_many(KEYS))
    sites.mirror_once()
    leave_state_of_release_0_5_0(sites)
    sites.run(STRAY_WRITES[write](sites.kv.b))
    kept = sites.contents(sites.kv.b)
    for _ in range(2):
        assert "b'0003" in stop_message(sites.mirror())
    assert sites.contents(sites.kv.b) == kept


def test_a_mirror_takes_a_baseline_of_a_standby_that_release_0_5_0_has_filled(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.mirror_once()
    sites.run(a.put_many(KEYS))
    sites.run(a.put("brief", "v", ttl=4))
    sites.mirror_once()
    leave_state_of_release_0_5_0(sites)
    sites.run(a.put_many(numbered(5, b"later")))
    sites.run(a.delete("0005"))
    sites.wait(5)
    sites.mirror_once()
    assert not sites.differences()
    sites.run(b.put("0003", "stray"))
    stop_message(sites.mirror())


@pytest.mark.parametrize(("promoted", "mirrored"), [(b"jobs/", b""), (b"{jobs}/", b"{j")])
def test_a_promoted_prefix_refuses_the_mirror_of_a_shorter_one_even_without_any_key(
    sites: Sites, promoted: bytes, mirrored: bytes
) -> None:
    sites.run(sites.kv.a.put(promoted + b"1", "pay"))
    sites.mirror_once(promoted)
    sites.promote(sites.kv.b, promoted)
    sites.run(sites.kv.b.delete(promoted + b"1"))
    with pytest.raises(InvalidArgument, match="a longer prefix was promoted"):
        sites.mirror(mirrored).result()
    assert sites.contents(sites.kv.b, reserved=True) == {}
    sites.mirror_once(b"web/")


@pytest.mark.parametrize(("promoted", "mirrored"), [(b"jobs/", b"jobs/"), (b"", b"jobs/")])
def test_a_promoted_cluster_refuses_its_old_mirror_even_without_any_key(
    sites: Sites, promoted: bytes, mirrored: bytes
) -> None:
    sites.run(sites.kv.a.put("jobs/1", "pay"))
    sites.mirror_once(promoted)
    sites.promote(sites.kv.b, promoted)
    sites.run(sites.kv.b.delete("jobs/1"))
    with pytest.raises(InvalidArgument, match="failback is the other direction"):
        sites.mirror(mirrored).result()
    assert sites.contents(sites.kv.b, reserved=True) == {}


def test_each_failback_is_told_from_the_wrong_direction(sites: Sites) -> None:
    sites.run(sites.kv.a.put_many(KEYS))
    sites.mirror_once(read_only=True)
    for _ in range(2):
        sites.promote(sites.kv.b)
        with pytest.raises(InvalidArgument, match="The failback is the other direction"):
            sites.mirror().result()
        with pytest.raises(InvalidArgument, match="this direction is the failback"):
            sites.mirror(back=True).result()
        sites.mirror_once(back=True, overwrite=True, read_only=True)
        sites.switchover(back=True).result()
        sites.mirror_once(read_only=True)
    assert sites.contents(sites.kv.b) == KEYS
