"""What a cluster tells about its promotions and its other keys, to users with few rights too."""

import pytest

from kvstore.datatools.mirror import promotion_records
from kvstore.security.access import Role
from tests.simulation.stage import a_stage
from tests.simulation.users import make_users

OWNER = Role("owner", read=(b"",), write=(b"",))
TENANT = Role("tenant", read=(b"b/",), write=(b"b/",))
READER = Role("reader", read=(b"",))


@pytest.fixture
def programs():
    with a_stage(auth="on") as stage:
        roles = OWNER, TENANT, READER
        yield dict(zip(roles, map(stage.program, make_users(stage, *roles)), strict=True))


def test_a_promotion_covers_longer_prefixes_and_is_unknown_to_who_may_not_write(programs):
    def ask(question, role, prefix, source="c1"):
        return programs[role].run(question(programs[role].kv, prefix, source))

    ask(promotion_records.record_promotion, OWNER, b"b/")
    promoted_ms = ask(promotion_records.promotion_ms, OWNER, b"b/")
    assert promoted_ms > 0
    assert ask(promotion_records.promotion_ms, TENANT, b"b/longer") == promoted_ms
    assert (
        ask(promotion_records.promotion_ms, OWNER, b"b/", "c2")
        == ask(promotion_records.promotion_ms, OWNER, b"")
        == 0
    )
    assert ask(promotion_records.promotion_ms, READER, b"b/") is None
    assert ask(promotion_records.promotion_ms, TENANT, b"a/") is None
    parts = [
        ask(promotion_records.has_promoted_part, OWNER, each) for each in (b"", b"b", b"b/", b"a")
    ]
    assert parts == [True, True, False, False]
    assert not ask(promotion_records.has_promoted_part, READER, b"")


def test_a_user_with_rights_for_only_its_prefix_records_a_promotion(programs):
    tenant = programs[TENANT]
    tenant.run(promotion_records.record_promotion(tenant.kv, b"b/", "c1"))
    assert tenant.run(promotion_records.promotion_ms(tenant.kv, b"b/", "c1"))


@pytest.mark.parametrize("other", [b"a", b"c"])
def test_other_keys_are_found_on_either_side_of_a_prefix(programs, other):
    def has_other_keys(role, within=b""):
        return programs[role].run(
            promotion_records.has_other_keys(programs[role].kv, b"b/", within)
        )

    owner = programs[OWNER]
    owner.run(owner.kv.put("b/1", ""))
    assert not has_other_keys(OWNER)
    owner.run(owner.kv.put(other, ""))
    found = has_other_keys(OWNER), has_other_keys(OWNER, b"b"), has_other_keys(TENANT)
    owner.run(owner.kv.delete(other))
    assert found == (True, False, False)
