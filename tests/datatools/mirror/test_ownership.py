"""One command owns a prefix. A command that was overruled changes nothing more, and says so."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from itertools import count

import pytest

from kvstore import InvalidArgument, ReadOnly, Unavailable
from kvstore.client.admin.read_only import read_only_prefixes, set_read_only
from kvstore.datatools.archive.replace import Replacement
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror import switchover as switchover_module
from kvstore.datatools.mirror.mirror import Mirror
from kvstore.datatools.mirror.ownership import Overruled, Ownership, Role
from kvstore.server.replica.space import Space, SpaceMonitor
from tests.datatools.mirror.sites import Process, Sites, a_site, numbered, two_sites
from tests.datatools.mirror.test_switchover import is_writable, until_decision, until_last_mark

GOOD, BAD = numbered(12, b"good"), numbered(12, b"bad")
ORDERS = numbered(10, b"paid", b"order/")

pytestmark = pytest.mark.usefixtures("small_batches")
few_or_all_steps = pytest.mark.parametrize(
    "step_s",
    [0.05, pytest.param(0.008, marks=pytest.mark.chaos)],
)


def has_succeeded(sites: Sites, process: Process) -> bool:
    sites.until(process.task.done)
    return process.task.exception() is None


def stall_at_each_step(
    start: Callable[[Sites], Process], meanwhile: Callable[[Sites, Process], None], step_s: float
) -> None:
    """Stalls a command ever later in new clusters, until it ends before the stall."""
    for steps in count(1):
        with two_sites(b={"partitions": 2}) as sites:
            sites.run(sites.kv.a.put_many(BAD))
            process = start(sites)
            sites.wait(steps * step_s)
            if process.task.done():
                assert steps > 8
                return
            process.loop.pause()
            meanwhile(sites, process)


def stall_half_way(sites: Sites) -> Process:
    """Returns a restore that stands still after its first writes."""
    sites.run(sites.kv.a.put_many(BAD))
    restore = sites.restore(GOOD)
    sites.until(lambda: hasattr(restore, "replacement") and restore.replacement.has_begun)
    restore.loop.pause()
    sites.wait(0.5)
    assert set(sites.contents(sites.kv.a).values()) == {b"good", b"bad"}
    return restore


@few_or_all_steps
def test_an_overruled_switchover_neither_succeeds_nor_locks_the_source_again(
    step_s: float, capsys
) -> None:
    def overrule(sites: Sites, switchover: Process) -> None:
        a, b = sites.kv.a, sites.kv.b
        if not has_succeeded(sites, sites.force()):
            return
        said = capsys.readouterr().err
        sites.run(a.put_many(ORDERS))
        switchover.loop.resume()
        if has_succeeded(sites, switchover) and not is_writable(sites, a):
            assert sites.contents(b) == BAD | ORDERS  # it had not yet owned the source
            return
        assert is_writable(sites, a)
        assert sites.contents(a, reserved=True) == BAD | ORDERS
        assert "may be live" in said or sites.state(b) is not None
        outcomes.append(switchover.task.exception())

    outcomes: list[BaseException | None] = []
    stall_at_each_step(Sites.switchover, overrule, step_s)
    assert len(outcomes) > 5
    assert all(outcomes[:-1])  # only the response to its last check may already be under way


def test_force_after_the_decision_warns_that_the_target_may_be_live(sites: Sites, capsys) -> None:
    switchover = sites.switchover()
    until_last_mark(sites, switchover)
    sites.separate(switchover, sites.b, 0.2)
    while sites.state(sites.kv.a) is None:
        pass
    switchover.loop.pause()
    sites.force().result()
    assert "target of the switchover may be live" in capsys.readouterr().err
    sites.run(sites.kv.a.put_many(ORDERS))
    switchover.loop.resume()
    with pytest.raises(Overruled, match="has not switched over"):
        switchover.result()
    assert is_writable(sites, sites.kv.a)
    sites.mirror_once()
    assert sites.contents(sites.kv.b) == ORDERS


@pytest.mark.timeout(900)
@few_or_all_steps
def test_a_stalled_switchover_does_no_harm_after_a_repetition_and_a_switchover_back(
    step_s: float,
) -> None:
    def there_and_back(sites: Sites, first: Process) -> None:
        sites.switchover().result()
        sites.run(sites.kv.b.put_many(ORDERS))
        sites.switchover(back=True).result()
        sites.mirror_once()
        first.loop.resume()
        has_succeeded(sites, first)
        primary = sites.kv.b if sites.state(sites.kv.a) else sites.kv.a
        assert is_writable(sites, sites.kv.a) != is_writable(sites, sites.kv.b)
        assert is_writable(sites, primary)
        assert sites.contents(primary, reserved=True) == BAD | ORDERS

    stall_at_each_step(Sites.switchover, there_and_back, step_s)


@pytest.mark.parametrize("successor", ["force", "restore"])
def test_an_overruled_restore_overwrites_nothing(successor: str) -> None:
    def overrule(sites: Sites, restore: Process) -> None:
        sites.wait(0.1)
        if is_writable(sites, sites.kv.a):
            return
        (sites.force() if successor == "force" else sites.restore(GOOD)).result()
        sites.run(sites.kv.a.put_many(later := numbered(12, b"later")))
        restore.loop.resume()
        has_succeeded(sites, restore)
        assert sites.contents(sites.kv.a) == later
        assert is_writable(sites, sites.kv.a)

    stall_at_each_step(lambda sites: sites.restore(GOOD), overrule, 0.004)


def test_an_overruled_restore_says_so(sites: Sites, capsys) -> None:
    restore = stall_half_way(sites)
    sites.force().result()
    assert "may be half restored" in capsys.readouterr().err
    before = sites.contents(sites.kv.a)
    restore.loop.resume()
    with pytest.raises(Overruled, match="this run has stopped"):
        restore.result()
    assert sites.contents(sites.kv.a) == before


def test_a_switchover_refuses_a_restore_that_began_during_its_copy(sites: Sites) -> None:
    switchover = sites.switchover()
    while sites.state(sites.kv.b) is None:
        pass
    switchover.loop.pause()
    restore = stall_half_way(sites)
    switchover.loop.resume()
    with pytest.raises(InvalidArgument, match="restore --replace is putting it back"):
        switchover.result()
    restore.loop.resume()
    restore.result()
    sites.switchover().result()
    assert sites.contents(sites.kv.b) == GOOD


@pytest.mark.parametrize("prefix", [b"", b"00"])
def test_a_restore_refuses_a_source_that_a_switchover_has_paused(
    sites: Sites, prefix: bytes
) -> None:
    switchover = sites.switchover()
    until_decision(sites, switchover)
    with pytest.raises(ReadOnly, match="switchover to b1"):
        sites.restore(GOOD, prefix).result()
    switchover.loop.resume()
    switchover.result()


def test_a_restore_that_loses_the_race_for_a_prefix_does_not_advise_force(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def stall_after_the_check(ownership: Ownership, _entries: object) -> None:
        if Role.RESTORE.is_in(ownership.entry):
            await asyncio.sleep(5)

    monkeypatch.setattr(Ownership, "_fence_out", stall_after_the_check)
    restore = sites.restore(GOOD)
    sites.wait(1)
    sites.switchover().result()
    with pytest.raises(ReadOnly, match="moved the keys to b1"):
        restore.result()
    assert not restore.replacement.has_begun
    assert not is_writable(sites, sites.kv.a)


def test_half_a_restore_in_a_standby_is_promoted_only_with_force(sites: Sites) -> None:
    mirror, restore = sites.mirror(), stall_half_way(sites)
    mirror.catch_up()
    with pytest.raises(InvalidArgument, match="may have half of a `restore --replace`"):
        sites.promote(sites.kv.b)
    restore.loop.resume()
    restore.result()
    sites.wait(3)
    sites.promote(sites.kv.b)
    assert sites.contents(sites.kv.b) == GOOD


def test_a_standby_does_not_pass_on_half_a_restore(sites: Sites) -> None:
    c, second = a_site(sites.kernel, "c", 1, partitions=2), sites.process()
    first, restore = sites.mirror(), stall_half_way(sites)
    first.catch_up()
    sites.wait(4)

    async def mirror_onward() -> None:
        with closing(Mirror(second.b, second.client(c), b"", second.warnings.append)) as mirror:
            await mirror.start()
            await mirror.catch_up()

    task = second.start(mirror_onward())
    sites.wait(3)
    assert "may have half of a `restore --replace`" in second.warnings[0]
    restore.loop.resume()
    sites.result(task)
    assert sites.contents(sites.kv.client(c)) == GOOD


def test_of_two_runs_that_start_together_one_owns_all_partitions(sites: Sites) -> None:
    async def refuse_any(entries: list[object]) -> None:
        if entries:
            raise ReadOnly("it has an owner")

    processes = sites.process(), sites.process()
    runs = [Ownership(each.b, Role.RESTORE.entry(b"", "a restore")) for each in processes]
    tasks = [each.start(run.take(refuse_any)) for each, run in zip(processes, runs, strict=True)]
    sites.until(lambda: all(each.done() for each in tasks))
    winners = [run.entry for run, task in zip(runs, tasks, strict=True) if not task.exception()]
    assert len(winners) == 1
    assert sites.run(read_only_prefixes(sites.kv.b)) == winners


def test_a_full_source_is_switched_over_and_becomes_a_standby_once_it_has_room(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put_many(GOOD))
    update = SpaceMonitor._update

    def lack_room_in_a(monitor: SpaceMonitor) -> None:
        update(monitor)
        if "a1" in monitor._where:
            monitor.space = Space.SHORT

    with monkeypatch.context() as patch:
        patch.setattr(SpaceMonitor, "_update", lack_room_in_a)
        sites.wait(3)
        switchover = sites.switchover()
        assert switchover.result().read_only_s < 2.5
        assert "cannot be a standby until it has room" in switchover.warnings[0]
        with pytest.raises(ReadOnly, match="moved the keys to b1"):
            sites.run(a.delete("0001"))
        sites.run(b.put_many(ORDERS))
        with pytest.raises(InvalidArgument, match="would undo the target's writes"):
            sites.mirror(overwrite=True).result()
    sites.wait(3)
    sites.switchover().result()
    sites.switchover(back=True).result()
    assert sites.contents(a, reserved=True) == GOOD | ORDERS


@pytest.mark.parametrize("was_interrupted", [False, True])
def test_a_restore_that_fails_before_its_first_write_lifts_only_its_own_entry(
    sites: Sites, monkeypatch: pytest.MonkeyPatch, was_interrupted: bool
) -> None:
    async def fail(*_arguments: object) -> None:
        raise Unavailable("no leader")

    if was_interrupted:
        stall_half_way(sites).end_process()
    monkeypatch.setattr(Replacement, "_write_differences", fail)
    restore = sites.restore(GOOD)
    with pytest.raises(Unavailable):
        restore.result()
    assert restore.replacement.has_begun == was_interrupted
    assert is_writable(sites, sites.kv.a) != was_interrupted


def test_a_restore_outlasts_the_locks_of_a_dead_transaction(sites: Sites) -> None:
    job = sites.process()

    async def rewrite(txn) -> None:
        for key in numbered(9000):
            txn.put(key, b"wrong")

    sites.separate(job, sites.a, 0.05)
    job.start(job.a.run(rewrite, timeout_s=60))
    while not any(each.open_transactions for each in sites.run(sites.kv.a.status()).nodes):
        pass
    job.end_process()
    sites.restore(GOOD).result()
    assert sites.contents(sites.kv.a) == GOOD


@pytest.mark.parametrize("stage", ["paused", "decided", "promoted"])
def test_a_half_finished_switchover_of_release_0_4_0_is_finished(
    sites: Sites, monkeypatch: pytest.MonkeyPatch, stage: str
) -> None:
    async def die(*_arguments: object, **_options: object) -> None:
        raise Unavailable("killed")

    a, b = sites.kv.a, sites.kv.b
    sites.run(a.put_many(GOOD))
    if stage == "paused":
        sites.mirror_once()
    else:
        with monkeypatch.context() as patch:
            step = "_promote_target" if stage == "decided" else "_name_target"
            patch.setattr(switchover_module.Switchover, step, die)
            assert not has_succeeded(sites, sites.switchover())
    reason = "switchover 0123abcd to b1:7001 is in progress"
    sites.run(set_read_only(a, b"", owner=STATE_KEY_SUFFIX, reason=reason))
    sites.switchover().result()
    assert sites.contents(b, reserved=True) == GOOD
    sites.switchover(back=True).result()
