"""Another writer comes between a read and the write that relies on it, and its write stays."""

import pytest

from kvstore import AsyncClient, ConditionFailed, Delete, Fenced, InvalidArgument, Put
from kvstore.client.admin.read_only import read_only_prefixes
from kvstore.codec.record import encode_record
from kvstore.datatools.archive.replace import Replacement
from kvstore.datatools.archive.table import backup_table
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror.ownership import Overruled, Ownership, Role
from kvstore.datatools.mirror.state import MirrorState
from kvstore.datatools.mirror.switchover import Switchover
from kvstore.datatools.mirror.target import MirrorTarget, Superseded
from tests.datatools.mirror.sites import Sites, numbered

OURS, THEIRS = (MirrorState(owner=owner, source="c1") for owner in ("we", "they"))
KEYS = numbered(20)
"""Keys in all partitions."""
CONDITIONAL_WRITES = {
    "save": lambda target: target.save(OURS),
    "commit": lambda target: target.commit([Put(key, b"late") for key in KEYS], OURS),
    "release": lambda target: target.release(),
}


def claim(sites: Sites, state: MirrorState) -> MirrorTarget:
    async def choose(_record):
        return state

    target = MirrorTarget(sites.kv.client(sites.b), b"")
    sites.run(target.claim(choose))
    return target


@pytest.mark.parametrize("has_state", [False, True])
def test_a_claim_judges_a_state_that_was_stored_after_its_read(sites: Sites, has_state) -> None:
    b, seen = sites.kv.b, []

    async def choose(record):
        seen.append(record and record.value)
        if len(seen) > 1:
            raise InvalidArgument("it is not ours")
        await b.put(STATE_KEY_SUFFIX, THEIRS.encode())
        return OURS

    if has_state:
        sites.run(b.put(STATE_KEY_SUFFIX, OURS.encode()))
    with pytest.raises(InvalidArgument, match="not ours"):
        sites.run(MirrorTarget(b, b"").claim(choose))
    assert seen == [OURS.encode() if has_state else None, THEIRS.encode()]
    assert sites.state(b) == THEIRS


@pytest.mark.parametrize("change", [Put(STATE_KEY_SUFFIX, b"{}"), Delete(STATE_KEY_SUFFIX)])
def test_a_mirror_writes_no_state_after_somebody_has_changed_it(sites: Sites, change) -> None:
    """An operator's write has no fence, so only the condition stops the mirror."""
    b, target = sites.kv.b, claim(sites, OURS)
    sites.run(b.apply(change))
    expected = sites.contents(b, reserved=True)
    for write in CONDITIONAL_WRITES.values():
        with pytest.raises(ConditionFailed):
            sites.run(write(target))
        assert sites.contents(b, reserved=True) == expected
    with pytest.raises(Superseded):
        sites.run(target.require_claim())


def test_no_partition_takes_a_write_of_a_mirror_that_was_replaced(sites: Sites) -> None:
    b, replaced = sites.kv.b, claim(sites, OURS)
    sites.run(b.put_many(KEYS))
    claim(sites, THEIRS)
    for key in KEYS:
        for write in (Put(key, b"late"), Delete(key)):
            with pytest.raises(Fenced):
                sites.run(replaced.write([write]))
    for write in CONDITIONAL_WRITES.values():
        with pytest.raises((Fenced, ConditionFailed)):
            sites.run(write(replaced))
    assert (sites.contents(b), sites.state(b)) == (KEYS, THEIRS)


def test_a_mirror_does_not_adopt_a_state_that_follows_its_commit(sites: Sites) -> None:
    target = claim(sites, OURS)
    get_record = target.client.get_record

    async def read_after_another_write(key):
        await sites.kv.b.put(key, THEIRS.encode())
        return await get_record(key)

    target.client.get_record = read_after_another_write
    with pytest.raises(Fenced):
        sites.run(target.commit([Put(b"key", b"value")], OURS))
    with pytest.raises(ConditionFailed):
        sites.run(target.save(OURS))
    assert sites.state(sites.kv.b) == THEIRS


async def switch_over(source: AsyncClient, target: AsyncClient) -> None:
    await Switchover(source, target, b"", lambda _warning: None).run()


def test_a_switchover_keeps_the_state_that_another_run_has_given_its_source(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b
    put, stored = a.put, []

    async def put_after_another_run(key, value, **options):
        state = MirrorState.model_validate_json(value).changed(owner="another run")
        stored.append(state)
        await put(key, state.encode(), fence=options["fence"])
        return await put(key, value, **options)

    a.put = put_after_another_run
    sites.run(switch_over(a, b))
    assert [sites.state(a)] == stored


def test_a_switchover_promotes_no_target_that_another_source_has_taken(sites: Sites) -> None:
    a, b = sites.kv.a, sites.kv.b
    put = a.put

    async def put_and_lose_the_target(key, value, **options):
        await b.put(STATE_KEY_SUFFIX, THEIRS.encode())
        return await put(key, value, **options)

    a.put = put_and_lose_the_target
    with pytest.raises(InvalidArgument, match="has become a standby of cluster c1"):
        sites.run(switch_over(a, b))
    assert sites.state(b) == THEIRS


async def allow(_entries) -> None:
    pass


def test_a_run_that_was_overruled_neither_decides_nor_lifts_the_other_entry(sites: Sites) -> None:
    a = sites.kv.a
    first, second = (Ownership(a, Role.PAUSE.entry(b"", reason)) for reason in ("1st", "2nd"))
    sites.run(first.take(allow))
    sites.run(second.take(allow))
    for step in (first.become(Role.DECISION.entry(b"", "1st")), first.spread(), first.release()):
        with pytest.raises(Overruled):
            sites.run(step)
    sites.run(second.require_held())


def test_a_decision_can_be_repeated_after_its_response_was_lost(sites: Sites) -> None:
    pause, decision = Role.PAUSE.entry(b"", "paused"), Role.DECISION.entry(b"", "decided")
    ownership = Ownership(sites.kv.a, pause)
    sites.run(ownership.take(allow))
    sites.run(ownership.become(decision))
    ownership.entry = pause
    sites.run(ownership.become(decision))
    sites.run(ownership.spread())
    assert sites.run(read_only_prefixes(sites.kv.a)) == [decision]


async def restore_around(kv: AsyncClient, write: Put, *, only_add: bool) -> None:
    """Restores KEYS into an empty cluster, and applies `write` after the plan."""
    with backup_table() as table:
        table.add((key, encode_record(value, 1, 1, 1)) for key, value in KEYS.items())
        replacement = Replacement(table, b"0", lambda _warning: None, only_add=only_add)
        await replacement.plan(kv, lambda _done: None)
        await kv.apply(write)
        await replacement.run(kv, lambda _done: None)


@pytest.mark.parametrize(
    ("key", "only_add", "reason"),
    [
        (b"0003", True, "not as in the backup"),
        (b"0/new", True, "not as in the backup"),
        (STATE_KEY_SUFFIX, False, "a mirror writes"),
        (b"0" + STATE_KEY_SUFFIX, False, "a mirror writes"),
        (b"000" + STATE_KEY_SUFFIX, False, "a mirror writes"),
    ],
)
def test_a_restore_refuses_a_write_that_follows_its_plan(sites: Sites, key, only_add, reason):
    a = sites.kv.a
    with pytest.raises(InvalidArgument, match=reason):
        sites.run(restore_around(a, Put(key, b"later"), only_add=only_add))
    assert sites.contents(a, reserved=True) == {key: b"later"}
    assert sites.run(read_only_prefixes(a)) == []


@pytest.mark.parametrize(("key", "stays"), [(b"0003", False), (b"0/new", False), (b"1", True)])
def test_a_replacement_also_covers_a_write_that_follows_its_plan(sites: Sites, key, stays):
    sites.run(restore_around(sites.kv.a, Put(key, b"later"), only_add=False))
    assert sites.contents(sites.kv.a) == KEYS | ({key: b"later"} if stays else {})


def test_an_equal_revision_in_another_clusters_backup_does_not_vouch_for_a_ttl(sites: Sites):
    async def restore(kv: AsyncClient) -> None:
        revision = (await kv.get_record("session")).mod_revision
        with backup_table() as table:
            table.add([(b"session", encode_record(b"v", 1, revision, revision, 3_600_000))])
            await Replacement(table, b"", sites.kv.warnings.append).run(kv, lambda _done: None)

    sites.run(sites.kv.a.put("session", "v", ttl=60))
    sites.run(restore(sites.kv.a))
    assert sites.run(sites.kv.a.ttl("session")) > 3000
