"""A mirror between two simulated clusters with different numbers of partitions."""

import asyncio
import json
import time
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import replace
from itertools import pairwise

import pytest

from kvstore import Delete, Fenced, InvalidArgument, OutcomeUnknown, Put, Unavailable
from kvstore.client.admin.following import changed_keys
from kvstore.client.admin.following.source_logs import require_same_logs
from kvstore.client.admin.revisions import raise_revisions
from kvstore.client.scan.scan_part import STAGE_S_MAX
from kvstore.datatools.bulk.pairs import merge_by_key
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror import updates
from kvstore.datatools.mirror.compare import compare
from kvstore.datatools.mirror.mirror import SAVE_INTERVAL_S, Mirror, MirrorPhase
from kvstore.datatools.mirror.sides import current_revisions
from kvstore.datatools.mirror.state import MirrorState
from kvstore.datatools.mirror.target import MirrorTarget
from tests.datatools.mirror.sites import Sites, crash, lose_history, numbered, start, two_sites


async def claim(target: MirrorTarget, source: str) -> None:
    async def choose(_record: object) -> MirrorState:
        return MirrorState(owner="x", source=source)

    await target.claim(choose)


def test_a_mirror_copies_a_prefix_and_follows_puts_deletes_and_transactions(sites: Sites) -> None:
    app = sites.kv.a.prefixed("app/")
    sites.run(sites.kv.a.put("outside", "x"))
    sites.run(app.put_many(numbered(30)))
    mirror = sites.mirror(b"app/")
    mirror.catch_up()
    assert sites.contents(sites.kv.b) == numbered(30, prefix=b"app/")
    sites.run(app.delete_range(start="0002"))
    sites.run(app.transaction(then=[Delete("0000"), Put("a", "t"), Put("b", "t")]))
    sites.wait(0.1)
    mirror.catch_up()
    assert sites.contents(sites.kv.b) == {b"app/0001": b"v", b"app/a": b"t", b"app/b": b"t"}
    assert not mirror.warnings


def test_a_large_increment_is_stored_applied_and_deleted(sites: Sites) -> None:
    mirror = sites.mirror()
    mirror.catch_up()
    large = numbered(1500) | numbered(40, bytes(60 << 10), b"large")
    sites.run(sites.kv.a.put_many(large))
    mirror.catch_up()
    assert sites.contents(sites.kv.b, reserved=True).keys() == {*large, STATE_KEY_SUFFIX}
    assert not sites.differences()


def test_a_mirror_follows_ttls_as_they_are_set_changed_and_removed(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put_many(dict.fromkeys(("kept", "longer", "removed"), "v"), ttl=1000))
    mirror = sites.mirror()
    mirror.catch_up()
    sites.run(a.touch("longer", 5000))
    sites.run(a.touch("removed", None))
    sites.run(a.put("brief", "v", ttl=3))
    mirror.catch_up()
    assert 990 < sites.run(b.ttl("kept")) <= 1000
    assert 4990 < sites.run(b.ttl("longer")) <= 5000
    assert sites.run(b.ttl("removed")) is None
    assert 0 < sites.run(b.ttl("brief")) <= 3
    sites.wait(4)
    assert sites.run(b.get("brief")) is None


@pytest.mark.parametrize("mirror_restarts", [False, True])
def test_keys_that_expire_only_in_the_standby_come_back_after_an_outage(
    sites: Sites, mirror_restarts: bool
) -> None:
    sites.run(sites.kv.a.put_many(numbered(20), ttl=30))
    mirror = sites.mirror()
    mirror.catch_up()
    crash(sites.a)
    sites.wait(35)
    assert sites.contents(sites.kv.b) == {}
    assert mirror.mirror.status.phase is MirrorPhase.RETRYING
    assert sites.result(mirror.start(lag_s(mirror.mirror))) >= 35
    start(sites.a)
    sites.wait(2)
    if mirror_restarts:
        mirror.end_process()
        mirror = sites.mirror()
    mirror.catch_up()
    assert sites.contents(sites.kv.b) == numbered(20)


def test_a_mirror_goes_on_without_a_new_copy_after_an_outage_of_an_hour(sites: Sites) -> None:
    mirror = sites.mirror_once()
    sites.run(sites.kv.a.put("token", "v", ttl=600))
    sites.run(sites.kv.a.put("session", "v", ttl=7200))
    sites.wait(60)  # the history now has a point up to which it could be trimmed
    for step in (crash, start):
        step(sites.a)
        step(sites.b)
        sites.wait(3600 if step is crash else 10)
    mirror = sites.mirror()
    mirror.catch_up()
    assert (sites.contents(sites.kv.b), mirror.warnings) == ({b"session": b"v"}, [])
    assert sites.run(sites.kv.b.ttl("session")) < 3610


async def lag_s(mirror: Mirror) -> float | None:
    return mirror.status.lag_s


def test_a_mirror_does_not_take_its_own_writes_for_those_of_others(sites: Sites) -> None:
    mirror = sites.mirror()
    sites.run(sites.kv.a.put_many(numbered(10), ttl=1000))
    mirror.catch_up()
    sites.run(sites.kv.a.delete("0001"))
    sites.wait(5)
    assert (mirror.mirror._changes, mirror.warnings) == (11, [])


def test_a_switchover_compares_all_keys_if_the_target_keeps_no_history() -> None:
    with two_sites(b={"history_bytes": 0}) as sites:
        sites.run(sites.kv.a.put_many(numbered(10)))
        sites.mirror_once()
        sites.run(sites.kv.b.delete("0001"))
        with pytest.raises(InvalidArgument, match="has written to the target"):
            sites.switchover().result()


def test_the_standbys_tokens_stay_ahead_when_the_sources_revisions_jump(sites: Sites) -> None:
    mirror = sites.mirror()
    mirror.catch_up()
    sites.run(raise_revisions(sites.kv.a, time.time_ns() // 1000))
    token = sites.run(sites.kv.a.put("lock", "holder"))
    mirror.catch_up()
    assert sites.run(sites.kv.b.put("lock", "next holder")) > token


def test_opposite_mirrors_raise_revisions_more_slowly_than_the_clock_runs(sites: Sites) -> None:
    for mirror in (sites.mirror(b"east/"), sites.mirror(b"west/", back=True)):
        mirror.catch_up()
    ahead_us = time.time_ns() // 1000 + 3600 * 10**6  # as a mirror with a wrong clock leaves it
    sites.run(raise_revisions(sites.kv.a, ahead_us))
    sites.wait(10)
    assert ahead_us < sites.run(sites.kv.b.put("west/lock", "holder")) < ahead_us + 5 * 10**6


def test_a_stalled_start_leaves_a_target_alone_that_has_got_keys_meanwhile(sites: Sites) -> None:
    mirror = sites.mirror()
    put_state = mirror.mirror.target._put_state

    async def after_a_write(*arguments: object) -> None:
        await mirror.b.put("order", "paid")
        await put_state(*arguments)

    mirror.mirror.target._put_state = after_a_write
    with pytest.raises(InvalidArgument, match="it has key b'order'"):
        mirror.result()
    assert sites.contents(sites.kv.b, reserved=True) == {b"order": b"paid"}


def test_an_idle_source_pays_nothing(sites: Sites) -> None:
    sites.run(sites.kv.a.put("key", "v"))
    mirror = sites.mirror()
    mirror.catch_up()
    before, saved = sites.run(current_revisions(sites.kv.a, b"")), sites.state(sites.kv.b)
    marks = mirror.mirror._increments.mark = []  # a call would fail
    sites.wait(SAVE_INTERVAL_S + 2)
    mirror.catch_up()
    assert not marks
    assert sites.run(current_revisions(sites.kv.a, b"")) == before
    assert sites.state(sites.kv.b).complete_ms >= saved.complete_ms


def test_the_lag_stays_under_three_seconds_across_a_long_distance() -> None:
    with two_sites(nodes=3) as sites:
        mirror, pauses_s = sites.mirror(), []
        sites.separate(mirror, sites.a, 0.04)
        mirror.catch_up()

        async def write() -> None:
            loop = asyncio.get_running_loop()
            for number in range(200):
                await sites.kv.a.put(f"key/{number}", "v")
                pauses_s.append(loop.time())
                await asyncio.sleep(0.01)

        sites.run(write())
        assert sites.result(mirror.start(lag_s(mirror.mirror))) < 1.5
        assert max(later - earlier for earlier, later in pairwise(pauses_s)) < 0.06


def test_a_restarted_mirror_resumes_from_its_position_in_the_target(sites: Sites) -> None:
    sites.run(sites.kv.a.put_many(numbered(30), ttl=3600))  # a full copy would write these again
    sites.mirror_once()
    sites.run(sites.kv.a.delete("0007"))
    mirror = sites.mirror()
    mirror.catch_up()
    assert mirror.mirror._changes == 1
    assert not sites.differences()


def test_an_interrupted_full_copy_resumes_and_misses_no_change(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(updates, "COPY_S_PER_MARK", 0)
    sites.run(sites.kv.a.put_many(numbered(12)))
    first = sites.mirror()
    sites.until(lambda: first.mirror._changes >= 6)
    first.end_process()
    sites.run(sites.kv.a.transaction(then=[Delete("0001"), Put("0002", "new"), Delete("0011")]))
    assert sites.mirror_once().mirror._changes < 12
    assert not sites.differences()


def test_a_full_copy_takes_a_new_mark_in_time_after_a_slow_first_page(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def slow_merge(*streams):
        async with aclosing(merge_by_key(*streams)) as pairs:
            async for pair in pairs:
                await asyncio.sleep(10)
                yield pair

    monkeypatch.setattr(updates, "merge_by_key", slow_merge)
    sites.run(sites.kv.a.put_many(numbered(12)))
    sites.mirror()
    sites.wait(10 + STAGE_S_MAX + 15)
    assert sites.state(sites.kv.b).copy_from


@pytest.mark.usefixtures("small_batches")
def test_a_running_mirror_applies_a_whole_increment_although_a_chunk_is_deleted(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    apply = MirrorTarget.apply

    async def lose_a_chunk(target: MirrorTarget, batches) -> None:
        assert await target.client.delete(target.key + b"/9000000000001")
        await apply(target, batches)

    sites.mirror_once()
    monkeypatch.setattr(MirrorTarget, "apply", lose_a_chunk)
    sites.run(sites.kv.a.put_many(numbered(20)))
    sites.mirror_once()
    assert sites.contents(sites.kv.b) == numbered(20)


@pytest.mark.parametrize("gap", ["trimmed history", "too many changes"])
def test_after_a_gap_the_standby_keeps_its_mark_until_the_comparison_is_complete(
    sites: Sites, monkeypatch: pytest.MonkeyPatch, gap: str
) -> None:
    monkeypatch.setattr(updates, "COPY_S_PER_MARK", 0)
    sites.run(sites.kv.a.put_many(numbered(10)))
    sites.mirror_once()
    sites.run(sites.kv.a.delete_range(start="0001"))
    sites.run(sites.kv.a.put("0000", "new"))
    if gap == "trimmed history":
        lose_history(sites)
    else:
        monkeypatch.setattr(changed_keys, "BYTES_MAX", 500)
    mirror = sites.mirror()
    sites.until(lambda: mirror.mirror._changes >= 5)
    assert sites.contents(sites.kv.b) == numbered(10)
    mirror.catch_up()
    assert sites.contents(sites.kv.b) == {b"0000": b"new"}
    assert "comparing all keys" in mirror.warnings[0]


def test_a_mirror_of_release_0_3_0_continues_from_its_cursor(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b

    async def mirror_as_released() -> None:
        for client in (a, b):
            await client.put_many(numbered(30))
        async with a.watch(prefix="") as watch:
            state = {"format": 1, "source": (await a.cluster_map()).cluster_id, "owner": "x"}
            state |= {"cursor": watch.cursor, "has_stale_keys": False, "recovery_index": 0}
        await b.put(STATE_KEY_SUFFIX, json.dumps(state))

    sites.run(mirror_as_released())
    sites.run(a.delete("0007"))
    with pytest.raises(InvalidArgument, match=r"release 0\.3\.0.*--force"):
        sites.promote(b)
    assert sites.mirror_once().mirror._changes == 1
    assert not sites.differences()
    assert sites.promote(b).mark is not None


@pytest.mark.parametrize("later_writes", [0, 100])
@pytest.mark.parametrize("is_running", [True, False])
def test_a_rollback_of_the_source_stops_the_mirror_for_good(
    sites: Sites, later_writes: int, is_running: bool
) -> None:
    (node,) = sites.a.machines.values()
    sites.run(sites.kv.a.put("balance", "old"))
    volume = node.files.copy(), node.engine.after_crash()
    mirror = sites.mirror()
    sites.run(sites.kv.a.put_many(numbered(50) | {b"balance": b"new"}))
    mirror.catch_up()
    mirror.loop.pause()
    crash(sites.a)
    node.files, node.engine = volume
    start(sites.a)
    sites.wait(3)
    writer = sites.process()
    for key in numbered(later_writes, prefix=b"later"):
        sites.result(writer.start(writer.a.put(key, "reuses a revision")))
    if is_running:
        mirror.loop.resume()
    else:
        mirror = sites.mirror()
    for each in (lambda: mirror, sites.mirror):
        with pytest.raises(InvalidArgument, match=r"rolled back.*last copy.*--overwrite"):
            each().result()
    assert sites.contents(sites.kv.b) == numbered(50) | {b"balance": b"new"}
    sites.mirror_once(overwrite=True)
    assert sites.contents(sites.kv.b)[b"balance"] == b"old"


@pytest.mark.parametrize(("forth", "back"), [(b"", b""), (b"", b"app/"), (b"app/", b"")])
def test_mirrors_do_not_form_a_loop(sites: Sites, forth: bytes, back: bytes) -> None:
    sites.run(sites.kv.a.put_many({"app/key": "v", "other": "v"}))
    sites.mirror(forth).catch_up()
    with pytest.raises(InvalidArgument, match="standby of the target"):
        sites.mirror(back, back=True, overwrite=True).result()
    assert sites.contents(sites.kv.a, reserved=True).keys() == {b"app/key", b"other"}


def test_two_prefixes_can_be_mirrored_in_opposite_directions(sites: Sites) -> None:
    sites.run(sites.kv.a.put("east/key", "v"))
    sites.run(sites.kv.b.put("west/key", "v"))
    sites.mirror(b"east/").catch_up()
    sites.mirror(b"west/", back=True).catch_up()
    assert not sites.differences()


def test_overwrite_ends_the_mirror_of_a_longer_prefix(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put_many({"app/key": "old", "other": "v"}))
    narrow = sites.mirror(b"app/")
    narrow.catch_up()
    sites.run(b.put(b"app/" + STATE_KEY_SUFFIX + b"/9000000000000", "a stored chunk"))
    sites.mirror_once(overwrite=True)
    sites.promote(b)
    sites.run(b.put("app/key", "new"))
    sites.run(a.put("app/key", "stale"))
    with pytest.raises(Fenced):
        narrow.result()
    with pytest.raises(InvalidArgument, match="it was promoted"):
        sites.mirror(b"app/").result()
    assert sites.contents(b, reserved=True) == {b"app/key": b"new", b"other": b"v"}


@pytest.mark.parametrize("overwrite", [False, True])
def test_no_mirror_starts_within_the_prefix_of_another(sites: Sites, overwrite: bool) -> None:
    wide = sites.mirror()
    wide.catch_up()
    with pytest.raises(InvalidArgument, match=r"^target: it is a standby .* for all keys"):
        sites.mirror(b"app/", overwrite=overwrite).result()
    wide.catch_up()


@pytest.mark.parametrize("down", [None, "a1", "a2", "a3"])
def test_no_later_writes_hide_a_rollback_of_all_volumes(down: str | None) -> None:
    with two_sites(nodes=3) as sites:
        hot = numbered(8, prefix=b"hot")
        sites.run(sites.kv.a.put_many(hot))
        volumes = {n: (n.files.copy(), n.engine.after_crash()) for n in sites.a.machines.values()}
        mirror = sites.mirror()
        sites.run(sites.kv.a.put_many(orders := numbered(20)))
        for _ in range(3):  # these keys become the witnesses
            mirror.catch_up()
            sites.run(sites.kv.a.put_many(hot))
        mirror.catch_up()
        mirror.loop.pause()
        crash(sites.a)
        for node, volume in volumes.items():
            node.files, node.engine = volume
            if node.name != down:
                node.start()
        sites.wait(5)
        writer = sites.process()
        for _ in range(20):
            sites.result(writer.start(writer.a.put_many(hot)))
        mirror.loop.resume()
        sites.wait(30)
        if down:
            sites.a.machines[down].start()
        with pytest.raises(InvalidArgument, match=r"rolled back: a\d, a\d.* started with older"):
            mirror.result()
        assert sites.contents(sites.kv.b) == hot | orders


def test_a_mirror_waits_while_a_silent_node_could_prove_a_rollback() -> None:
    with two_sites(nodes=3) as sites:
        sites.run(sites.kv.a.put("key", "v"))
        cluster = sites.run(sites.kv.a._core.begin(None))[0].cluster
        sites.a.machines["a3"].crash()
        marks = sites.run(require_same_logs(cluster, {}))
        lost = replace(marks[1], batch=marks[1].batch + 1000)
        with pytest.raises(Unavailable, match="a1 started with older data, and too few other"):
            sites.run(require_same_logs(cluster, {1: lost}))
        sites.a.machines["a3"].start()
        sites.wait(3)
        sites.run(require_same_logs(cluster, {1: lost}))


def test_restarts_and_outages_of_single_nodes_are_no_rollback() -> None:
    with two_sites(nodes=3) as sites:
        mirror = sites.mirror()
        for number, node in enumerate([*sites.a.machines.values()] * 2):
            node.crash()
            sites.run(sites.kv.a.put("key", str(number)))
            mirror.catch_up()
            node.start()
            sites.wait(3)
        assert not sites.differences()


@pytest.mark.usefixtures("without_watermarks")
@pytest.mark.parametrize("is_running", [True, False])
def test_a_lost_write_reveals_a_rollback_although_no_later_write_does(
    sites: Sites, is_running: bool
) -> None:
    (node,) = sites.a.machines.values()
    sites.run(sites.kv.a.put_many(hot := numbered(20, prefix=b"hot")))
    mirror = sites.mirror()
    mirror.catch_up()
    volume = node.files.copy(), node.engine.after_crash()  # with the history that the mirror needs
    sites.run(sites.kv.a.put("order", "lost"))
    mirror.catch_up()
    mirror.loop.pause()
    crash(sites.a)
    node.files, node.engine = volume
    start(sites.a)
    sites.wait(3)
    writer = sites.process()
    for _ in range(3):
        sites.result(writer.start(writer.a.put_many(hot)))
    if is_running:
        mirror.loop.resume()
    else:
        mirror = sites.mirror()
    with pytest.raises(InvalidArgument, match=r"has lost revision \d+ of key b'order'"):
        mirror.catch_up()
    assert sites.contents(sites.kv.b) == hot | {b"order": b"lost"}


@pytest.mark.usefixtures("without_watermarks")
def test_a_key_with_a_ttl_reveals_a_rollback_after_a_gap(sites: Sites) -> None:
    (node,) = sites.a.machines.values()
    sites.run(sites.kv.a.put("session", "old", ttl=1000))
    volume = node.files.copy(), node.engine.after_crash()
    sites.run(sites.kv.a.put_many({"session": "new", "order": "lost"}, ttl=1000))
    sites.mirror_once()
    crash(sites.a)
    node.files, node.engine = volume
    start(sites.a)
    sites.wait(3)
    writer = sites.process()
    sites.result(writer.start(writer.a.put_many(numbered(50), ttl=1000)))
    with pytest.raises(InvalidArgument, match=r"b'session' differs.*rolled back"):
        sites.mirror_once()
    assert sites.contents(sites.kv.b) == {b"session": b"new", b"order": b"lost"}


@pytest.mark.parametrize("ttl", [None, 1000])
@pytest.mark.usefixtures("without_watermarks")
def test_a_key_that_was_created_at_a_reused_revision_reveals_a_rollback_after_a_gap(
    sites: Sites, ttl: int | None
) -> None:
    (node,) = sites.a.machines.values()
    volume = node.files.copy(), node.engine.after_crash()
    sites.run(sites.kv.a.put_many(orders := numbered(20)))
    sites.mirror_once()
    crash(sites.a)
    node.files, node.engine = volume
    start(sites.a)
    sites.wait(3)
    writer = sites.process()
    for _ in range(10):
        sites.result(writer.start(writer.a.put_many(numbered(8, prefix=b"hot"), ttl=ttl)))
    with pytest.raises(InvalidArgument, match=r"b'hot.* differs.*rolled back"):
        sites.mirror_once()
    assert sites.contents(sites.kv.b) == orders


def test_a_key_that_expired_only_in_the_standby_is_no_sign_of_a_rollback(sites: Sites) -> None:
    sites.run(sites.kv.a.put_many({"renewed": "v", "kept": "v"}, ttl=5))
    sites.mirror_once()
    sites.run(sites.kv.a.touch("renewed", 1000))
    sites.run(sites.kv.a.touch("kept", None))
    lose_history(sites)
    assert "comparing all keys" in sites.mirror_once().warnings[0]
    assert not sites.differences()


def test_an_increment_may_exceed_the_memory_that_a_node_has_for_responses() -> None:
    with two_sites() as sites:
        sites.mirror_once()
        sites.run(sites.kv.a.put_many(large := numbered(20, bytes(1 << 20))))
        assert not sites.mirror_once().warnings
        assert sites.contents(sites.kv.b) == large


def test_a_write_with_an_unknown_outcome_cannot_land_after_newer_ones(sites: Sites) -> None:
    sites.run(sites.kv.a.put("key", "old"))
    mirror = sites.mirror()
    apply, delayed = mirror.b.apply, list[Callable[[], object]]()

    async def delay_the_first_put(write: Put | Delete, **how: object) -> object:
        if write.key == b"key" and not delayed:
            delayed.append(lambda: apply(write, **how))
            raise OutcomeUnknown("no response")
        return await apply(write, **how)

    mirror.b.apply = delay_the_first_put
    mirror.catch_up()
    sites.run(sites.kv.a.put("key", "new"))
    mirror.catch_up()
    with pytest.raises(Fenced):
        sites.result(mirror.start(delayed[0]()))
    assert sites.contents(sites.kv.b) == {b"key": b"new"}
    assert mirror.warnings == ["target: no response; trying again"]


@pytest.mark.parametrize("successor", ["mirror", "promote", "delete"])
def test_a_mirror_exits_when_it_loses_its_claim_even_if_nothing_changes(
    sites: Sites, successor: str
) -> None:
    first = sites.mirror()
    first.catch_up()
    if successor == "mirror":
        sites.mirror()
    elif successor == "promote":
        sites.promote(sites.kv.b)
    else:
        sites.run(sites.kv.b.delete(STATE_KEY_SUFFIX))
    with pytest.raises(Fenced, match="another mirror has taken over"):
        first.result()


def test_a_superseded_mirror_can_write_to_no_partition(sites: Sites) -> None:
    former, later = MirrorTarget(sites.kv.b, b""), MirrorTarget(sites.kv.b, b"")
    sites.run(claim(former, "cluster"))
    sites.run(claim(later, "cluster"))
    for key in numbered(40):
        with pytest.raises(Fenced):
            sites.run(former.write([Put(key, "stale")]))
    with pytest.raises(Fenced):
        sites.run(former.save(former.state))
    assert sites.contents(sites.kv.b) == {}


@pytest.mark.parametrize(
    ("key", "value", "refusal"),
    [
        (b"own", "v", "and is not a mirror"),
        (STATE_KEY_SUFFIX, "[]", "is not a mirror state of this release"),
        (STATE_KEY_SUFFIX, None, "it mirrors cluster lost, not"),
    ],
    ids=["keys", "garbage", "source"],
)
def test_foreign_data_in_the_target_is_replaced_only_with_overwrite(
    sites: Sites, key: bytes, value: str | None, refusal: str
) -> None:
    b = sites.kv.b
    sites.run(claim(MirrorTarget(b, b""), "lost") if value is None else b.put(key, value))
    sites.run(sites.kv.a.put("key", "v"))
    with pytest.raises(InvalidArgument, match=f"^target: .*{refusal}.*--overwrite"):
        sites.mirror().result()
    sites.mirror_once(overwrite=True)
    assert sites.contents(b) == {b"key": b"v"}


def test_a_cluster_is_not_mirrored_into_itself(sites: Sites) -> None:
    async def start_mirror() -> None:
        await Mirror(sites.kv.a, sites.kv.a).start(overwrite=True)

    with pytest.raises(InvalidArgument, match="are the same cluster"):
        sites.run(start_mirror())
    assert sites.contents(sites.kv.a, reserved=True) == {}


def test_only_the_reserved_keys_of_other_mirrors_are_not_copied(sites: Sites) -> None:
    similar = {b"docs/" + STATE_KEY_SUFFIX + b".md": b"1", STATE_KEY_SUFFIX + b"/notes": b"2"}
    reserved = {b"app/" + STATE_KEY_SUFFIX + each: b"other" for each in (b"", b"/9000000000000")}
    sites.run(sites.kv.a.put_many(similar | reserved))
    assert sites.differences().keys() == similar.keys()
    sites.mirror_once()
    assert sites.contents(sites.kv.b, reserved=True).keys() == {*similar, STATE_KEY_SUFFIX}


def test_a_value_that_the_target_refuses_stops_the_mirror_at_the_mark_before(sites: Sites) -> None:
    mirror = sites.mirror()
    mirror.catch_up()
    sites.run(sites.kv.a.transaction(then=[Put("a", "v"), Put("large", bytes(65 << 10))]))
    with pytest.raises(InvalidArgument, match=r"^target: key b'large': .*limits"):
        mirror.result()
    sites.promote(sites.kv.b)
    assert sites.contents(sites.kv.b, reserved=True) == {}


def test_a_comparison_finds_each_kind_of_difference(sites: Sites) -> None:
    sites.run(sites.kv.a.put_many({"equal": "1", "missing": "1", "other": "1", "ttl": "1"}))
    sites.run(sites.kv.b.put_many({"a-surplus": "1", "equal": "1", "other": "2", "z-surplus": "1"}))
    sites.run(sites.kv.b.put("ttl", "1", ttl=1000))
    assert sites.differences() == {
        b"a-surplus": "only in the target",
        b"missing": "only in the source",
        b"other": "the values differ",
        b"ttl": "only one has a TTL",
        b"z-surplus": "only in the target",
    }


def test_a_comparison_waits_for_a_key_in_flight(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put("late", "v"))
    found = sites.run(
        compare(a, b, settle_s=20, progress=lambda _keys: sites.kv.start(b.put("late", "v")))
    )
    assert (found.keys, found.differences) == (1, {})
