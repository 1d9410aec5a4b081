"""A switchover loses no write, never leaves two writable clusters, and can be undone."""

import asyncio
import re
from contextlib import suppress
from itertools import count

import pytest

from kvstore import AsyncClient, Fence, Fenced, InvalidArgument, Put, ReadOnly, Unavailable
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.read_only import lift_read_only, set_read_only
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror.promotion import load_state
from kvstore.datatools.mirror.promotion_records import MOVE_CHECK_S
from kvstore.datatools.mirror.switchover import LAST_MARK_RETRY_S, Switchover
from kvstore.security.access import Role
from tests.datatools.mirror.sites import Process, Sites, a_site, crash, numbered, start


def is_writable(sites: Sites, client: AsyncClient, prefix: bytes = b"") -> bool:
    """Returns whether all partitions take writes. Changes no key."""
    with suppress(ReadOnly):
        for key in numbered(20, prefix=prefix + b"absent"):
            sites.run(client.delete(key))
        return True
    return False


def start_writers(sites: Sites, client: AsyncClient) -> tuple[dict[bytes, bytes], asyncio.Task]:
    """Writes until `client` is read-only. Returns the acknowledged writes, and the task."""
    acknowledged: dict[bytes, bytes] = {}

    async def write(name: bytes, keys: int) -> None:
        with suppress(ReadOnly):
            for number in count():
                items = numbered(keys, b"%d" % number, b"%b%d/" % (name, number % 7))
                await client.transaction(then=[Put(*each) for each in items.items()])
                acknowledged.update(items)

    async def write_all() -> None:
        await asyncio.gather(write(b"single", 1), write(b"several", 4))

    return acknowledged, sites.kv.start(write_all())


def until_last_mark(sites: Sites, switchover: Process) -> None:
    """Runs the switchover until the source is read-only."""
    catch_up, calls = switchover.mirror.catch_up, []

    async def note(*, always_mark: bool = False, **options: float) -> float:
        calls.append(always_mark)
        return await catch_up(always_mark=always_mark, **options)

    switchover.mirror.catch_up = note
    sites.until(lambda: any(calls))


@pytest.mark.parametrize("has_standby", [True, False])
def test_a_switchover_under_load_loses_nothing_and_can_be_undone(
    sites: Sites, has_standby: bool
) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put_many(old := numbered(200)))
    fence = Fence("lock", sites.run(a.put("lock", "holder", ttl=100)))
    if has_standby:
        sites.mirror_once()
    written, writers = start_writers(sites, a)
    sites.wait(0.3)

    assert sites.switchover().result().read_only_s < 1.5

    sites.result(writers)
    assert sites.contents(b, reserved=True) == old | written | {b"lock": b"holder"}
    with pytest.raises(ReadOnly, match="moved the keys to b1:"):
        sites.run(a.put("key", "v"))
    with pytest.raises(Fenced):
        sites.run(b.put("key", "v", fence=fence))
    sites.run(b.delete("0007"))
    written, writers = start_writers(sites, b)
    sites.wait(0.3)

    back = sites.switchover(back=True)
    back.result()

    sites.result(writers)
    assert back.mirror._changes < len(old)
    assert written.items() <= sites.contents(a).items()
    assert not sites.differences()
    assert (is_writable(sites, a), is_writable(sites, b)) == (True, False)
    assert not back.warnings


def test_the_former_source_is_a_standby_that_can_be_promoted_once_a_mirror_has_run(
    sites: Sites,
) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put_many({"renewed": "v", "left": "v"}, ttl=5))
    sites.switchover().result()
    sites.run(b.put("new", "v"))
    sites.run(b.touch("renewed", 100))
    sites.wait(6)
    with pytest.raises(InvalidArgument, match="no mirror has brought back"):
        sites.promote(a)
    with pytest.raises(InvalidArgument, match="standby of the target"):
        sites.mirror(overwrite=True).result()
    sites.mirror_once(back=True)
    assert not is_writable(sites, a)
    crash(sites.b)
    sites.promote(a)
    assert sites.contents(a, reserved=True) == {b"new": b"v", b"renewed": b"v"}
    assert is_writable(sites, a)


def test_force_makes_the_former_source_writable_without_the_other_cluster(sites: Sites) -> None:
    sites.switchover().result()
    crash(sites.b)
    sites.promote(sites.kv.a, force=True)
    assert is_writable(sites, sites.kv.a)


def test_a_switchover_of_a_prefix_leaves_other_keys_alone(sites: Sites) -> None:
    sites.run(sites.kv.a.put_many({"app/key": "v", "other": "v"}))
    sites.switchover(b"app/").result()
    assert sites.contents(sites.kv.b, reserved=True) == {b"app/key": b"v"}
    assert is_writable(sites, sites.kv.a)
    assert not is_writable(sites, sites.kv.a, b"app/")


@pytest.mark.parametrize("after_s", [step / 100 for step in range(0, 14, 2)])
@pytest.mark.parametrize("how", ["killed", "cancelled"])
def test_an_interrupted_switchover_leaves_at_most_one_primary_and_can_be_repeated(
    sites: Sites, after_s: float, how: str
) -> None:
    a, b = sites.kv.a, sites.kv.b
    written, writers = start_writers(sites, a)
    first = sites.switchover()
    until_last_mark(sites, first)
    sites.wait(after_s)
    if how == "killed":
        first.end_process()
    else:
        first.loop.call_soon(first.task.cancel)
        sites.until(first.task.done)
        if any("there was no switchover" in each for each in first.warnings):
            assert is_writable(sites, a)
    assert sites.run(load_state(b, b"")) is not None or not is_writable(sites, a)

    sites.switchover().result()

    sites.result(writers)
    assert sites.contents(b, reserved=True) == written
    assert not is_writable(sites, a)


def test_the_source_is_writable_again_if_the_target_fails_meanwhile(sites: Sites) -> None:
    switchover = sites.switchover()
    until_last_mark(sites, switchover)
    crash(sites.b)
    with pytest.raises(Unavailable, match=f"giving up after {LAST_MARK_RETRY_S:g} s"):
        switchover.result()
    assert is_writable(sites, sites.kv.a)
    start(sites.b)
    sites.mirror_once()


@pytest.mark.usefixtures("small_batches")
def test_a_slow_last_mark_is_not_discarded(sites: Sites) -> None:
    switchover = sites.switchover()
    copy_users = Switchover._copy_users

    async def after_many_writes(self: Switchover) -> None:
        await switchover.a.put_many(keys)
        sites.separate(switchover, sites.b, 0.8)
        await copy_users(self)

    keys = numbered(100)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Switchover, "_copy_users", after_many_writes)
        assert switchover.result().read_only_s > 2 * LAST_MARK_RETRY_S
    assert sites.contents(sites.kv.b) == keys


def test_a_write_to_the_target_after_the_last_mark_survives_a_switchover_back(sites: Sites) -> None:
    switchover = sites.switchover()
    until_decision(sites, switchover)
    sites.run(sites.kv.b.put("early", "v"))
    switchover.loop.resume()
    switchover.result()
    sites.switchover(back=True).result()
    assert sites.contents(sites.kv.a) == {b"early": b"v"}


@pytest.mark.parametrize("successor", ["mirror", "promote"])
def test_a_superseded_switchover_lifts_the_read_only_state_only_for_a_mirror(
    sites: Sites, successor: str
) -> None:
    switchover = sites.switchover()
    until_last_mark(sites, switchover)
    switchover.loop.pause()
    if successor == "mirror":
        sites.mirror().catch_up()
    else:
        sites.promote(sites.kv.b)
    switchover.loop.resume()
    with pytest.raises(Fenced):
        switchover.result()
    assert is_writable(sites, sites.kv.a) == (successor == "mirror")


def until_decision(sites: Sites, switchover: Process) -> None:
    """Runs the switchover until it has applied the last mark, and stops its process."""
    until_last_mark(sites, switchover)
    require_claim, is_stopped = switchover.mirror.target.require_claim, []

    async def stop() -> None:
        await require_claim()
        if not is_stopped:
            is_stopped.append(True)
            switchover.loop.pause()
            await asyncio.sleep(0)

    switchover.mirror.target.require_claim = stop
    sites.until(lambda: is_stopped)


@pytest.mark.parametrize("is_repeated", [False, True])
def test_a_switchover_that_stood_still_does_not_decide_after_the_source_was_writable(
    sites: Sites, is_repeated: bool
) -> None:
    a, first = sites.kv.a, sites.switchover()
    until_decision(sites, first)
    sites.run(lift_read_only(a, b""))
    sites.run(a.put("acknowledged", "v"))
    if is_repeated:
        sites.run(set_read_only(a, b"", owner=STATE_KEY_SUFFIX, reason="switchover 2 has begun"))
    first.loop.resume()
    with pytest.raises(InvalidArgument, match="this run has not switched over"):
        first.result()
    assert not first.warnings
    sites.switchover().result()
    assert sites.contents(sites.kv.b) == {b"acknowledged": b"v"}


def test_a_cancelled_switchover_leaves_the_source_read_only_for_one_to_another_cluster(
    sites: Sites,
) -> None:
    c, first = a_site(sites.kernel, "c", 1, partitions=2), sites.switchover()
    until_last_mark(sites, first)
    first.loop.pause()
    sites.wait(4)
    second = sites.process()

    async def switch_to_c() -> None:
        switchover = Switchover(second.a, second.client(c), b"", second.warnings.append)
        second.mirror = switchover.mirror
        await switchover.run()

    second.task = second.start(switch_to_c())
    sites.until(lambda: hasattr(second, "mirror"))
    until_decision(sites, second)
    first.loop.call_soon(first.task.cancel)
    first.loop.resume()
    sites.until(first.task.done)
    assert not is_writable(sites, sites.kv.a)
    second.loop.resume()
    second.result()


def test_a_switchover_back_needs_the_same_prefix(sites: Sites) -> None:
    sites.run(sites.kv.a.put_many({"app/key": "v", "other": "v"}))
    sites.switchover(b"app/").result()
    with pytest.raises(InvalidArgument, match=r"^target: prefix b'app/' is read-only"):
        sites.mirror(back=True, overwrite=True).result()
    with pytest.raises(InvalidArgument, match=r"^target: it is a standby .* the prefix b'app/'"):
        sites.switchover(b"app/k", back=True).result()
    assert sites.contents(sites.kv.a) == {b"app/key": b"v", b"other": b"v"}


def test_a_switchover_refuses_a_standby_and_a_prefix_that_is_being_restored(sites: Sites) -> None:
    sites.mirror_once(b"app/")
    with pytest.raises(InvalidArgument, match=r"^source: it is a standby"):
        sites.switchover(b"app/", back=True).result()
    with pytest.raises(InvalidArgument, match=r"^source: it is a standby"):
        sites.switchover(b"app/orders/", back=True).result()
    sites.run(set_read_only(sites.kv.a, b"app/orders/", owner=b"x", reason="a restore runs"))
    with pytest.raises(InvalidArgument, match="a restore runs"):
        sites.switchover(b"app/").result()


def test_a_switchover_adds_users_and_roles_and_reports_those_that_differ(sites: Sites) -> None:
    original, copy = UserManager(sites.kv.a), UserManager(sites.kv.b)
    sites.run(original.set_role(Role("app", read=(b"app/",))))
    for users, name in ((original, "web"), (original, "job"), (copy, "job"), (copy, "former")):
        sites.run(users.add(name))
        sites.run(users.new_token(name))
    switchover = sites.switchover()
    result = switchover.result()
    assert (result.users, result.roles) == (1, 1)
    assert sites.run(copy.export()).users["web"] == sites.run(original.export()).users["web"]
    warning = switchover.warnings[-1]
    assert re.fullmatch(
        r"the clusters' users differ: token \w+ of user job is only in the target;"
        " user former is only in the target",
        warning,
    )


@pytest.mark.parametrize("after_s", [step / 100 for step in range(0, 16, 2)])
def test_a_run_that_wakes_up_after_its_repetition_has_finished_reports_the_move(
    sites: Sites, after_s: float
) -> None:
    first = sites.switchover()
    until_last_mark(sites, first)
    sites.wait(after_s)
    first.loop.pause()
    sites.switchover().result()
    sites.run(sites.kv.b.put("order", "paid"))
    first.loop.resume()
    first.result()
    assert not [each for each in first.warnings if "no switchover" in each or "--force" in each]
    assert sites.contents(sites.kv.b, reserved=True) == {b"order": b"paid"}
    assert (is_writable(sites, sites.kv.a), is_writable(sites, sites.kv.b)) == (False, True)


@pytest.mark.parametrize(
    ("moved", "has_other_key"), [(b"", False), (b"app/", False), (b"app/", True)]
)
def test_the_mirror_of_a_source_that_has_moved_warns_and_lags_unless_keys_are_left(
    sites: Sites, moved: bytes, has_other_key: bool
) -> None:
    c, kv = sites.kv.client(a_site(sites.kernel, "c", 1, partitions=2)), sites.kv
    sites.run(kv.a.put_many(dict.fromkeys(["app/key", "other"][: 1 + has_other_key], "v")))
    mirror = sites.mirror()
    sites.wait(4)

    async def move() -> None:
        await Switchover(kv.a, c, moved, kv.warnings.append).run()

    async def lag_s() -> float:
        return mirror.mirror.status.lag_s

    sites.run(move())
    sites.wait(MOVE_CHECK_S + 20)
    (warning,) = mirror.warnings
    assert "no longer protects" in warning
    assert "c1:" in warning
    assert (sites.result(mirror.start(lag_s())) > 15) != has_other_key
    assert sites.promote(kv.b).has_source_moved != has_other_key
