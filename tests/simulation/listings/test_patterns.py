"""`match` gives what filtering a whole scan would, and the values that do not match stay put."""

import asyncio
from random import Random

import pytest

from kvstore import AsyncClient, InvalidArgument, PermissionDenied, Stale
from kvstore.client.gateway_hooks import KeySearch, search_keys
from kvstore.client.scan import scan as scan_module
from kvstore.codec import scan as scan_codec
from kvstore.gateways.redis.tree.layout import GARBAGE, LEASES, PAGES, REGISTRY
from kvstore.parsing.glob import PATTERN_BYTES_MAX, KeyPattern
from kvstore.security.access import Role
from tests.simulation.stage import a_stage
from tests.simulation.users import make_users
from tests.support.globs import draw_tokens, matches

PIECES = (b"a", b"b", b"/", b"{t}", b"*", b"\xff", b"\0")
CLUSTERS = {
    "one node": {"nodes": 1, "replicas": 1},
    "six nodes": {"nodes": 6},
    "during an upgrade": {"old_nodes": ["n3"]},
}
LEVELS = ({}, {}, {"consistent": True}, {"consistency": "session"}, {"consistency": Stale(9)})


async def listed(scan):
    return [each async for each in scan]


async def in_pages(random, open_scan, arguments):
    """Lists with limits and cursors, and passes the range again or only the cursor."""
    found, cursor = [], None
    while True:
        given = arguments if cursor is None or random.random() < 0.5 else {}
        scan = open_scan(**given, cursor=cursor, limit=random.choice((1, 3, 40)))
        found += await listed(scan)
        if (cursor := await scan.next_cursor()) is None:
            return found
        if len(found) > 8:
            return found + await listed(open_scan(cursor=cursor))


async def compare_one(random, reader, stored, level):
    tokens, reverse = draw_tokens(random), random.random() < 0.3
    span = {"match": b"".join(tokens)}
    if random.random() < 0.3:
        span[random.choice(("start", "end"))] = random.choice(list(stored))
    expected = [
        (key, value)
        for key, value in sorted(stored.items(), reverse=reverse)
        if matches(tokens, key) and span.get("start", b"") <= key < span.get("end", b"\xff" * 9)
    ]
    keys, how = [key for key, _ in expected], span | {"reverse": reverse}
    assert await listed(reader.scan(**how, **level)) == expected, how
    assert await in_pages(random, reader.scan_keys, how) == keys, how
    records = await listed(reader.scan_records(**how, limit=5))
    assert [(key, record.value) for key, record in records] == expected[:5], how
    assert await reader.count(**span) == len(keys), how
    names = await listed(reader.scan_keys(separator="/"))
    of_level = await listed(reader.scan_keys(match=span["match"], separator="/"))
    assert of_level == [name for name in names if matches(tokens, name)], how
    return span, keys


@pytest.mark.parametrize("cluster", CLUSTERS)
@pytest.mark.parametrize("seed", range(10))
def test_a_pattern_gives_what_filtering_a_whole_scan_gives(monkeypatch, seed, cluster):
    async def check(client):
        kv = client.prefixed(random.choice(("", "app*/")))
        drawn = [b"".join(random.choices(PIECES, k=random.randint(1, 5))) for _ in range(150)]
        await kv.put_many(dict.fromkeys(drawn[120:], "expires"), ttl=0.01)
        stored = {key: b"%d" % number for number, key in enumerate(drawn[:120])}
        await kv.put_many(stored)
        await asyncio.sleep(2)
        async with kv.snapshot() as then:
            await kv.put_many(dict.fromkeys(drawn[140:], "later"))
            for _ in range(3):
                await compare_one(random, then, stored, {})
        stored |= dict.fromkeys(drawn[140:], b"later")
        await asyncio.sleep(10)  # for stale reads
        for _ in range(10):
            span, keys = await compare_one(random, kv, stored, random.choice(LEVELS))
        assert await kv.delete_range(**span) == len(keys)
        assert await listed(kv.scan_keys()) == sorted(stored.keys() - keys)

    # Small pages, so that many are empty, or end because of the work of matching.
    monkeypatch.setattr(scan_module, "EXAMINED_KEYS_MIN", 1)
    monkeypatch.setattr(scan_module, "PAGE_BYTES_MAX", 400)
    monkeypatch.setattr(scan_codec, "MATCHING_STEPS_MAX", 500 if seed % 2 else 1 << 20)
    random = Random(f"{seed} {cluster}")
    with a_stage(seed=seed, **CLUSTERS[cluster]) as stage:
        program = stage.program()
        program.run(check(program.kv))


@pytest.fixture
def stage():
    with a_stage(commit_log_segment_bytes=4 << 20) as stage:
        yield stage


def bytes_received(stage, program, job):
    def total():
        links = [stage.cluster.network.link(node, program.name) for node in stage.cluster.machines]
        return sum(link.sent_bytes for link in links)

    before = total()
    return program.run(job), total() - before


def test_values_that_do_not_match_stay_on_the_nodes(stage):
    program = stage.program()
    kv, names = program.kv, ["state"] + ["checkpoint"] * 99
    rows = {f"run/{number:03}/{names[number % 100]}": bytes(10_000) for number in range(400)}
    program.run(kv.put_many(rows, timeout_s=60))
    _, whole = bytes_received(stage, program, listed(kv.scan(prefix="run/")))
    found, filtered = bytes_received(stage, program, listed(kv.scan(match="run/*/state")))
    assert len(found) == 4
    assert filtered < whole / 20


def test_a_role_allows_the_patterns_that_begin_within_its_keys():
    with a_stage(auth="on") as stage:
        roles = Role("owner", (b"",), (b"",)), Role("worker", (b"run/",), (b"run/1",))
        owner, worker = map(stage.program, make_users(stage, *roles))
        keys = ("run/1/state", "run/1/log", "run/2/state", "other/state")
        owner.run(owner.kv.put_many(dict.fromkeys(keys, "1")))
        kv = worker.kv
        assert worker.run(kv.count(match="run/*/state")) == 2
        for call in (
            kv.count(match="*/state"),
            listed(kv.scan(match="ru?/1/state")),
            kv.delete_range(match="run/*/state"),
        ):
            with pytest.raises(PermissionDenied):
                worker.run(call)
        assert worker.run(kv.delete_range(match="run/*/log")) == 1
        assert owner.run(owner.kv.count()) == 3


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"match": ""}, "the limit is 1 to"),
        ({"match": "*" * (PATTERN_BYTES_MAX + 1)}, "the limit is 1 to"),
        ({"match": 7}, "match must be"),
        ({"prefix": "run/", "match": "?/state"}, "describes the whole key"),
    ],
)
async def test_a_bad_pattern_is_refused_without_a_request(arguments, message):
    kv = AsyncClient("127.0.0.1:1")
    for name in ("scan", "scan_keys", "scan_records", "watch", "count", "delete_range"):
        with pytest.raises(InvalidArgument, match=message):
            await getattr(kv, name)(**arguments)


def test_a_delete_by_pattern_leaves_the_pages_of_a_redis_collection(stage):
    program, collection = stage.program(), b"{tag}" + b"1" * 24
    parts = [b"redis/0/" + kind + collection for kind in (PAGES, REGISTRY, GARBAGE, LEASES)]
    program.run(program.kv.put_many(dict.fromkeys([*parts, b"redis/0/user1"], "")))
    assert program.run(program.kv.delete_range(match="redis/0/*1")) == 1
    assert program.run(program.kv.delete_range(match="redis/0/*")) == len(parts)


def test_a_cursor_keeps_its_pattern_and_refuses_another(stage):
    async def check(kv):
        async with kv.prefixed("app/").watch(match="*/state") as changes:
            cursor = changes.cursor
        for key in ("app/1/log", "app/1/state", "app/2/log", "app/2/state"):
            await kv.put(key, "1")
        async with kv.watch(cursor=cursor) as changes:
            keys = {(await anext(changes)).key for _ in range(2)}
            assert (keys, await changes.take(wait_s=1)) == ({b"app/1/state", b"app/2/state"}, [])
        app = kv.prefixed("app/")
        for call, saved in ((app.watch, cursor), (app.scan, app.scan(match="*/state").cursor)):
            for other in ({"match": "*/log"}, {"prefix": ""}):
                with pytest.raises(InvalidArgument, match="pass the same"):
                    call(**other, cursor=saved)

    program = stage.program()
    program.run(check(program.kv))


def test_a_search_without_matches_ends_early_and_goes_on_from_there(stage):
    async def check(kv):
        await kv.put_many({f"key/{number:05}": "" for number in range(6000)}, timeout_s=60)
        found, start, pages = [], b"key/", 0
        while start is not None:
            search = KeySearch(b"key/", start, None, KeyPattern(b"*999", 0), 100, 0.0)
            keys, start = await search_keys(kv, search)
            found, pages = found + [key for key in keys if key.endswith(b"999")], pages + 1
        assert found == [b"key/0%d999" % number for number in range(6)]
        assert 1 < pages < 30

    program = stage.program()
    program.run(check(program.kv))
