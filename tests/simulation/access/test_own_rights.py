"""What a client learns about its own rights, and the calls that take several steps with them."""

import pytest

from kvstore import Outcome, PermissionDenied, Unavailable
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.revisions import jump_revisions, raise_revisions
from kvstore.client.scan import range_ops
from kvstore.security.access import Access, Role
from tests.simulation.stage import a_stage
from tests.simulation.users import as_admin, make_users


@pytest.fixture
def stage():
    with a_stage(auth="on") as stage:
        yield stage


def test_a_client_knows_its_rights_below_its_prefix(stage):
    (token,) = make_users(stage, Role("app", read=(b"a/r", b"a/both"), write=(b"a/w", b"a/both")))
    program = stage.program(token)
    rights = program.run(program.kv.prefixed("a/")._own_rights())
    assert (rights.is_known, rights.is_admin) == (True, False)
    names = [b"", b"r", b"r1", b"w", b"bot", b"both", b"s"]
    for may in (rights.may_read, rights.may_read_all):
        assert list(filter(may, names)) == [b"r", b"r1", b"both"]
    for may in (rights.may_write, rights.may_write_all):
        assert list(filter(may, names)) == [b"w", b"both"]


def test_a_range_with_a_forbidden_key_on_a_later_page_loses_no_key(stage, monkeypatch):
    monkeypatch.setattr(range_ops, "DELETED_KEYS_MAX", 2)
    roles = Role("all", read=(b"",), write=(b"",)), Role("part", read=(b"",), write=(b"a/",))
    owner, limited = map(stage.program, make_users(stage, *roles))
    keys = [b"a/1", b"a/2", b"a/3", b"b/1"]
    owner.run(owner.kv.put_many(dict.fromkeys(keys, b"")))
    with pytest.raises(PermissionDenied, match="b/1") as raised:
        limited.run(limited.kv.delete_range(start="a/", end="c"))
    assert raised.value.outcome is not Outcome.UNKNOWN
    assert owner.run(owner.kv.count()) == len(keys)
    assert limited.run(limited.kv.delete_range(start="a/", end="b")) == 3


def test_raising_revisions_and_refusing_old_tokens_need_wide_rights(stage, monkeypatch):
    # The usual floor follows the real clock, which the simulated nodes do not share.
    monkeypatch.setattr("kvstore.client.admin.revisions.revision_floor", lambda at, _now: at)
    roles = Role("reader", read=(b"",)), Role("mirror", read=(b"",), write=(b"a/",))
    reader, mirror = map(stage.program, make_users(stage, *roles))
    with pytest.raises(PermissionDenied, match="may raise revisions"):
        reader.run(raise_revisions(reader.kv, 1000))
    warnings = []
    mirror.run(jump_revisions(mirror.kv, 1000, warnings.append, refuse_older_tokens=True))
    assert ["accepts old fences" in each for each in warnings] == [True]
    assert mirror.run(mirror.kv.put("a/1", "")) > 1000


SAVED_ROLES = [Role("first", read=(b"saved",)), Role("second", read=(b"saved",))]
SAVED = Access(1, SAVED_ROLES, [])


def before_second_addition(users: UserManager, event) -> None:
    call = users._call

    async def call_after_event(method, request):
        if getattr(request, "set_role", None) and request.set_role.name == "second":
            users._call = call
            await event()
        return await call(method, request)

    users._call = call_after_event


def test_a_restore_of_users_keeps_a_role_that_is_created_after_its_read(stage):
    theirs = Role("second", read=(b"theirs",))

    async def restore(users):
        before_second_addition(users, lambda: users.set_role(theirs))
        before = await users.restore(SAVED)
        return before.roles, (await users.export()).roles

    before, after = as_admin(stage, restore)
    assert {"first", "second"}.isdisjoint(before)
    assert (after["first"], after["second"]) == (SAVED_ROLES[0], theirs)


def test_a_restore_of_users_that_fails_halfway_does_not_claim_to_have_changed_nothing(stage):
    async def fail():
        raise Unavailable("no majority; nothing was applied")

    async def restore(users):
        before_second_addition(users, fail)
        await users.restore(SAVED)

    with pytest.raises(Unavailable, match=r"no majority; users .* before that: 1$") as raised:
        as_admin(stage, restore)
    assert raised.value.outcome is Outcome.UNKNOWN
