"""The states from which a mirror must not continue, and those that a promotion must not end."""

import pytest

from kvstore import InvalidArgument
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from tests.datatools.mirror.sites import Sites, numbered

KEYS = numbered(5)


def edit_state(sites: Sites, **fields: object) -> None:
    """Makes B a standby with KEYS, whose state has `fields`."""
    sites.run(sites.kv.a.put_many(KEYS))
    sites.mirror_once()
    state = sites.state(sites.kv.b).changed(**fields)
    sites.run(sites.kv.b.put(STATE_KEY_SUFFIX, state.encode()))


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"target": "c9"}, "has a copy of the keys of standby c9"),
        ({"is_promoting": True}, "its promotion has begun"),
    ],
    ids=["restored from a standby", "being promoted"],
)
def test_a_mirror_leaves_a_target_alone_that_programs_may_use(sites: Sites, fields, reason) -> None:
    edit_state(sites, **fields)
    before = sites.contents(sites.kv.b, reserved=True)
    sites.run(sites.kv.a.delete_many(KEYS))
    with pytest.raises(InvalidArgument, match=reason):
        sites.mirror().result()
    assert sites.contents(sites.kv.b, reserved=True) == before


def test_half_a_restore_is_promoted_only_by_force_and_with_a_warning(sites: Sites) -> None:
    edit_state(sites, may_be_half_restored=True)
    with pytest.raises(InvalidArgument, match="half of a `restore --replace`"):
        sites.promote(sites.kv.b)
    sites.promote(sites.kv.b, force=True)
    assert "the keys may be half restored" in sites.kv.warnings
    assert (sites.state(sites.kv.b), sites.contents(sites.kv.b)) == (None, KEYS)


@pytest.mark.parametrize(
    "keys", [{}, {STATE_KEY_SUFFIX: b"a program's value"}], ids=["absent", "foreign"]
)
def test_not_even_force_promotes_a_cluster_that_is_no_standby(sites: Sites, keys) -> None:
    sites.run(sites.kv.b.put_many(keys))
    with pytest.raises(InvalidArgument, match="it is no standby"):
        sites.promote(sites.kv.b, force=True)
    assert sites.contents(sites.kv.b, reserved=True) == keys


def test_a_target_is_unused_although_its_gateway_has_subscribers(sites: Sites) -> None:
    state = b"redis/{channels}/\xffKV\x00notify-keyspace-events/"
    sites.run(sites.kv.a.put_many(KEYS))
    sites.run(sites.kv.b.put_many(numbered(3, prefix=state)))
    sites.mirror_once()
    assert sites.run(sites.kv.b.get_many(KEYS)) == KEYS
