"""Comparisons of two clusters: for `--verify`, the plan of `--overwrite`, and a full copy."""

import pytest

from kvstore.datatools.bulk.pairs import Effect
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror import compare, updates
from tests.datatools.mirror.sites import Sites, numbered

EQUAL = numbered(3, prefix=b"p/equal/")
MISSING = numbered(4, prefix=b"p/missing/")
CHANGED = numbered(7, prefix=b"p/changed/")
EXTRA = numbered(6, prefix=b"p/extra/")


@pytest.fixture
def sites(sites: Sites) -> Sites:
    """Two clusters that differ in each way, also outside the prefix p/."""
    sites.run(sites.kv.a.put_many(EQUAL | MISSING | CHANGED | {b"q/a": b""}))
    sites.run(sites.kv.b.put_many(EQUAL | EXTRA | dict.fromkeys([*CHANGED, b"q/b"], b"other")))
    return sites


def test_the_plan_of_an_overwrite_counts_what_the_target_loses(sites: Sites) -> None:
    sites.run(sites.kv.b.put(b"p/" + STATE_KEY_SUFFIX, b"{}"))
    plan = sites.run(compare.plan_overwrite(sites.kv.a, sites.kv.b, b"p/", lambda: None))
    for effect, keys in ((Effect.DELETE, EXTRA), (Effect.OVERWRITE, CHANGED)):
        assert (plan.counts[effect], plan.examples[effect]) == (len(keys), list(keys)[:5])


@pytest.mark.parametrize("listed", [5, 100])
def test_a_difference_that_lasts_is_listed_or_counted(sites: Sites, listed, monkeypatch) -> None:
    monkeypatch.setattr(compare, "DIFFERENCES_MAX", listed)
    monkeypatch.setattr(compare, "_REREAD_BATCH_KEYS", 3)
    found = sites.run(compare.compare(sites.kv.a, sites.kv.b, b"p/", settle_s=0.3))
    differing = sorted(MISSING | CHANGED | EXTRA)
    assert list(found.differences) == differing[:listed]
    assert found.unlisted == len(differing[listed:])
    assert found.keys == len(EQUAL | MISSING | CHANGED)


@pytest.mark.parametrize("limit", ["BATCH_KEYS", "BATCH_BYTES"])
def test_a_full_copy_of_several_batches_misses_no_key(sites: Sites, limit, monkeypatch) -> None:
    monkeypatch.setattr(updates, limit, 3)
    sites.mirror_once(b"p/", overwrite=True)
    assert sites.contents(sites.kv.b) == EQUAL | MISSING | CHANGED | {b"q/b": b"other"}


def test_a_full_copy_takes_over_the_ttl_of_a_key_whose_value_is_equal(sites: Sites) -> None:
    sites.run(sites.kv.a.put("p/session", "v", ttl=3600))
    sites.run(sites.kv.b.put("p/session", "v", ttl=100))
    sites.mirror_once(b"p/", overwrite=True)
    assert sites.run(sites.kv.b.ttl("p/session")) > 3000
