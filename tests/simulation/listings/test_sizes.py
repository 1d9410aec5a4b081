"""`sizes` equals a plain sum, without moving a value, and in bounded memory."""

from random import Random

import pytest

from kvstore import InvalidArgument, PermissionDenied, PrefixSize
from kvstore.client.scan import ordered_pages, sizes
from kvstore.gateways.redis.tree import layout
from kvstore.security.access import Role
from tests.simulation.gateways.site import LARGE, Gateway, a_stage_for_gateways
from tests.simulation.stage import a_stage
from tests.simulation.users import make_users

PAGE = layout.page_key(b"/", b"{t}" + b"0" * 24, 1)


@pytest.fixture
def kv():
    with a_stage() as stage:
        yield stage.program()


def plain_sum(prefix, rows):
    size = sum(len(key) + len(value) for key, (value, _ttl) in rows.items())
    return PrefixSize(prefix, len(rows), size, sum(ttl is None for _value, ttl in rows.values()))


def child_of(key, prefix, separator):
    """Returns the shortest prefix of `key` that ends a child."""
    for end in range(len(prefix) + 1, len(key) + 1):
        has_separator = key[len(prefix) : end].endswith(separator)
        if has_separator or (end >= max(3, len(prefix) + 2) and key.startswith(PAGE, end - 3)):
            return key[:end]
    return prefix


@pytest.mark.parametrize("seed", range(3))
def test_the_figures_are_those_of_a_plain_sum(kv, seed, monkeypatch):
    monkeypatch.setattr(sizes, "COUNTED_KEYS_MAX", 7)
    monkeypatch.setattr(ordered_pages, "COUNTED_AT_ONCE", 2)
    monkeypatch.setattr(sizes, "_CHILDREN_MIN", 1)
    random, parts = (
        Random(seed),
        [b"a", b"b", b"/", b"/", b":", b"\xff", b"\xff\xff", b"\0", b"{t}", PAGE],
    )
    rows = {
        b"".join(random.choices(parts, k=random.randint(1, 6))): (
            bytes(random.choice([0, random.randrange(3000)])),
            random.choice([None, 1000]),
        )
        for _ in range(400)
    }
    for ttl in (None, 1000):
        kv.run(kv.kv.put_many({k: v for k, (v, own) in rows.items() if own == ttl}, ttl=ttl))
    for prefix in (b"", b"a", b"/", b"\xff", b"{t}", b"none"):
        for separator, limit in ((b"/", 1000), (b"/", 3), (b":", 2), (b"/a", 5)):
            found = kv.run(kv.kv.sizes(prefix=prefix or None, separator=separator, limit=limit))
            within = {key: row for key, row in rows.items() if key.startswith(prefix)}
            groups = {}
            for key, row in within.items():
                groups.setdefault(child_of(key, prefix, separator), {})[key] = row
            children = [plain_sum(*each) for each in sorted(groups.items())]
            largest = {k: len(k) + len(v) for k, (v, _) in within.items() if PAGE not in k}
            assert found.total == plain_sum(prefix, within)
            assert [*found.children] == sorted(children, key=lambda each: -each.size)[:limit]
            assert [e for _, e in found.largest_keys] == sorted(largest.values())[::-1][:limit]
            assert dict(found.largest_keys).items() <= largest.items()


def test_only_the_keys_of_redis_collections_are_folded_into_one_child(kv):
    newest_first = b"0/" + (2**64 - 1_800_000_000_000).to_bytes(8)  # begins with FF FF
    collection = layout.new_collection_id(layout.RootLocation(b"0/", b"a/list"))
    kinds = layout.PAGES, layout.REGISTRY, layout.GARBAGE, layout.LEASES
    kv.run(kv.kv.put_many({b"0/" + kind + collection: "" for kind in kinds} | {newest_first: ""}))
    found = kv.run(kv.kv.sizes(prefix="0/"))
    assert [(each.prefix, each.keys) for each in found.children] == [(b"0/\xff\xff", 4), (b"0/", 1)]
    assert found.largest_keys == ((newest_first, 10),)


@pytest.mark.parametrize("prefix", [b"redis/", b"{jobs}/", b"app1"])
def test_a_redis_collection_counts_as_a_whole_under_every_prefix_of_its_key(prefix):
    elements = {"user:1:events": 20, "user:{2}:log": 10, "user:3:small": 1, "other": 30}
    with a_stage_for_gateways(partitions=4) as stage:
        gateway = Gateway(stage, prefix=prefix)
        gateway.ask(*(f"RPUSH {name}" + f" {LARGE}" * count for name, count in elements.items()))
        gateway.ask(f"SET user:4:text {LARGE * 2}")
        elements["user:4:text"], database, program = 2, prefix + b"0/", gateway.program
        for length in range(len(database + b"user:1:events") + 1):
            start = (database + b"user:1:events")[:length]
            found = program.run(program.kv.sizes(prefix=start or None, separator=":", limit=5))
            keys = {database + name.encode(): count for name, count in elements.items()}
            within = {key: count for key, count in keys.items() if key.startswith(start)}
            largest = {key: size / 3000 for key, size in found.largest_keys}
            assert largest == pytest.approx(within, rel=0.1), start
            assert found.total.size / 3000 == pytest.approx(sum(within.values()), rel=0.1), start
            assert sum(each.size for each in found.children) == found.total.size
            assert not found.is_partial


def test_a_child_whose_first_page_is_small_is_still_added_up_whole(kv, monkeypatch):
    monkeypatch.setattr(sizes, "COUNTED_KEYS_MAX", 3)
    monkeypatch.setattr(sizes, "_CHILDREN_MIN", 1)
    tagged = kv.kv.prefixed("{t}")
    kv.run(tagged.put_many({"a/": "xx", "b/": "xx"} | {f"c/{number}": "" for number in range(9)}))
    assert kv.run(tagged.sizes(limit=1)).children[0].keys == 9


def test_no_value_crosses_the_network_and_expired_keys_do_not_count(kv):
    kv.run(kv.kv.put_many({f"app/photo/{n}": bytes(100_000) for n in range(10)}))
    kv.run(kv.kv.put("app/session", "ended", ttl=0.01))
    kv._driver.wait(0.05)
    reader = kv._driver.program(name="du")
    found = reader.run(reader.kv.prefixed("app/").sizes())
    assert found.children == (PrefixSize(b"photo/", 10, 1_000_110, 10),)
    assert found.largest_keys[0] == (b"photo/9", 100_011)
    (caller,) = [each for each in kv.run(kv.kv.callers()) if each.program == "du"]
    assert (caller.scanned_keys, caller.bytes < 2000) == (10, True)


def test_only_the_largest_complete_children_stay_in_memory(kv, monkeypatch):
    monkeypatch.setattr(sizes, "COUNTED_KEYS_MAX", 10)
    monkeypatch.setattr(sizes, "_CHILDREN_MIN", 10)
    kv.run(kv.kv.put_many({f"{number:05}/key": "" for number in range(5000)}))
    held, add = [], sizes._Sums.add
    monkeypatch.setattr(
        sizes._Sums, "add", lambda self, page: (add(self, page), held.append(len(self._children)))
    )
    assert kv.run(kv.kv.sizes()).total.keys == 5000
    assert max(held) < 1000


def test_a_user_gets_the_figures_of_the_keys_that_it_may_read():
    with a_stage(auth="on") as stage:
        roles = Role("owner", (b"",), (b"",)), Role("tenant", (b"t/a/", b"u/", b"redis/0/a:"))
        owner, tenant = map(stage.program, make_users(stage, *roles))
        owner.run(owner.kv.put_many({"t/a/1": "own", "t/b/1": "secret", "u/1": "own"}))
        whole, own = (tenant.run(tenant.kv.sizes(prefix=each)) for each in (None, "t/a/"))
        assert (dict(whole.largest_keys), whole.is_partial) == ({b"t/a/1": 8, b"u/1": 6}, True)
        assert (own.total.keys, own.is_partial) == (1, False)
        with pytest.raises(PermissionDenied):
            tenant.run(tenant.kv.sizes(prefix="t/b/"))
        assert tenant.run(tenant.kv.sizes(prefix="redis/0/a:")).is_partial  # lacks the pages


@pytest.mark.parametrize(
    "arguments", [{"limit": 0}, {"limit": None}, {"separator": ""}, {"separator": None}]
)
def test_an_argument_that_would_list_nothing_is_refused(kv, arguments):
    with pytest.raises(InvalidArgument):
        kv.run(kv.kv.sizes(**arguments))
