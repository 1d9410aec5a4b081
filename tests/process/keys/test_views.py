"""Every public call on keys respects a prefix and a codec, or says what to use instead.

Each row of the table is a program. It runs with both clients, on each kind of view, and through
each object that has the call: the client, a transaction, a view of one, and a snapshot.
"""

import itertools

import pytest

import kvstore
from kvstore import (
    AsyncClient,
    Client,
    Codec,
    Compare,
    ConditionFailed,
    Get,
    InvalidArgument,
    Put,
    TransactionConflict,
)
from tests.support.both_clients import blocking, run_program, with_both_clients

pytestmark = pytest.mark.process

VIEWS = {"prefix": ("{p}/", None), "codec": ("", Codec.JSON), "both": ("{p}/", Codec.JSON)}
WITHOUT_KEYS = {
    *("aclose", "close", "cluster_map", "from_env", "from_url", "gather_leaders", "merge_token"),
    "configure",
    *("near_cache_status", "node_metrics", "reshape", "scrub", "spread_leaders", "status", "token"),
    *("unpin", "changed", "commit", "wait_until_applied", "revisions"),
}
MAKE_VIEWS = {"prefixed", "with_codec", "using", "begin", "snapshot"}
_folders = itertools.count()


class Cell:
    """A view of keys of its own, which hold `one` under `a` and `two` under `b`."""

    def __init__(self, raw, view):
        self.prefix, self.codec = VIEWS[view]
        self.folder = f"{{views}}{next(_folders)}/"
        self.raw = raw
        self.a, self.b, self.new = (f"{self.folder}{name}".encode() for name in ("a", "b", "new"))
        self.one, self.two = ([1], [2]) if self.codec else (b"[1]", b"[2]")
        raw.delete_range(prefix=self.prefix + self.folder)
        raw.put_many({self.stored(self.a): "[1]", self.stored(self.b): "[2]"})

    def of(self, target):
        target = target.prefixed(self.prefix) if self.prefix else target
        return target.with_codec(self.codec) if self.codec else target

    def stored(self, key):
        return self.prefix.encode() + key

    def has(self, key):
        return self.raw.get(self.stored(key))


async def reads(name, reader, c):
    """The calls that clients, transactions and snapshots may have in common."""
    call, keys = getattr(reader, name), [c.a, c.new]
    if name.startswith("scan"):
        found = call(prefix=c.folder)
        is_list = "Transaction" in type(reader).__name__
        rows = await found if is_list else [row async for row in found]
    match name:
        case "get":
            assert await call(c.a) == c.one
        case "exists":
            assert await call(c.a)
        case "ttl":
            assert await call(c.a) is None
        case "get_record" | "read" | "wait_for":
            assert (await call(c.a)).value == b"[1]"
        case "get_many":
            assert await call(keys) == {c.a: c.one}
        case "get_many_records":
            assert (await call(keys))[c.a].value == b"[1]"
        case "count":
            assert await call(prefix=c.folder) == 2
        case "scan":
            assert rows == [(c.a, c.one), (c.b, c.two)]
        case "scan_keys":
            assert rows == [c.a, c.b]
            assert [key async for key in call(prefix=c.folder[:-1], separator="/")][:1] == [
                c.folder.encode()
            ]
        case "scan_records":
            assert [(key, record.value) for key, record in rows] == [(c.a, b"[1]"), (c.b, b"[2]")]


READS = {"get", "exists", "ttl", "get_record", "read", "wait_for", "get_many", "get_many_records"}
READS |= {"count", "scan", "scan_keys", "scan_records"}
WRITES = {
    "put": (lambda w, c: w.put(c.a, c.two, if_value=c.one), b"[2]"),
    "delete": (lambda w, c: w.delete(c.a, if_value=c.one), None),
    "delete_range": (lambda w, c: w.delete_range(prefix=c.a), None),
    "touch": (lambda w, c: w.touch(c.a, 500), b"[1]"),
    "increment": (lambda w, c: w.increment(c.new), b"1"),
    "append": (lambda w, c: w.append(c.new, b"x"), b"x"),
    "put_many": (lambda w, c: w.put_many({c.a: c.two}), b"[2]"),
    "delete_many": (lambda w, c: w.delete_many([c.a]), None),
    "update": (lambda w, c: w.update(c.a, lambda old: c.two if old == c.one else 0), b"[2]"),
    "apply": (lambda w, c: w.apply(Put(c.a, w.encode(c.two))), b"[2]"),
    "do": (lambda w, c: w.do(Put(c.a, b"[2]")), b"[2]"),
    "expect": (lambda w, c: w.expect(c.a, b"[1]"), b"[1]"),
    "transaction": (
        lambda w, c: w.transaction(
            [Compare.value(c.a, "==", w.encode(c.one))], [Put(c.a, b"[2]"), Get(c.a)]
        ),
        b"[2]",
    ),
}
"""Each write, and what it leaves under the key `a`, or under `new` if it uses that."""
OTHERS = {"encode", "decode", "run", "watch", "snapshot_and_watch", "live", "lock", "campaign"}
OTHERS |= {"register", "locate", "index_of", "hot_keys", "callers", "sizes", "backup", "locks"}


async def others(kv, c):
    view = c.of(kv)
    assert view.decode(view.encode(c.one)) == view.decode(await view.wait_for(c.a)) == c.one

    async def read(txn):
        return await txn.get(c.a)

    assert await view.run(read) == c.one
    async with (
        view.snapshot_and_watch(prefix=c.a) as existing,
        view.watch(c.a, previous=True) as later,
    ):
        await view.put(c.a, c.two, if_exists=True)
        first, change = await anext(existing), await anext(later)
    assert (first.key, first.value, change.key, change.value) == (c.a, c.one, c.a, c.two)
    assert view.decode(change.previous) == c.one
    async with view.live(prefix=c.a) as live:
        assert dict(live) == {c.a: c.two}
    async with view.register(c.new, c.one) as registration:
        await registration.update(c.two)
        assert c.has(c.new) == b"[2]"
    async with view.campaign(c.new, "me") as terms:
        term = await anext(terms)
        assert term.fence.lock == c.stored(c.new)
        assert await anext(view.lock(c.new).watch_holder()) == b"me"
        (held,) = await view.locks(prefix=c.folder)
        assert (held.name, held.holder, held.token) == (c.new, b"me", term.fence.token)
        async with view.begin() as txn:
            assert await txn.count(prefix=c.folder) == (2 if c.codec else 3)
            assert len(await txn.scan(prefix=c.folder, limit=1, reverse=True)) == 1
            txn.delete_range(prefix=c.folder)
        assert (c.has(c.a), await view.lock(c.new).holder()) == (None, b"me")
    assert (await view.locate(c.a)).partition == c.raw.locate(c.stored(c.a)).partition
    await view.put(c.b, c.one)
    assert c.b in dict((await view.sizes(prefix=c.folder)).largest_keys)
    assert view.index_of(c.a) == kv.index_of(c.stored(c.a)) > 0
    if c.prefix:
        with pytest.raises(InvalidArgument, match="covers the whole cluster"):
            await view.hot_keys()
        with pytest.raises(InvalidArgument, match="covers the whole cluster"):
            await view.callers()
        with pytest.raises((InvalidArgument, AttributeError), match="backup"):
            await anext(view.backup(0))


@pytest.fixture(scope="module")
def raw(cluster):
    with Client(cluster.endpoints, timeout_s=30) as kv:
        yield kv


def test_the_table_has_every_public_call():
    kinds = [
        "AsyncClient",
        "Client",
        "AsyncTransaction",
        "Transaction",
        "AsyncSnapshot",
        "SyncSnapshot",
    ]
    public = {name for kind in kinds for name in dir(getattr(kvstore, kind)) if name[0] != "_"}
    assert public == READS | WRITES.keys() | OTHERS | MAKE_VIEWS | WITHOUT_KEYS


def has_call(target, name):
    """Returns whether `target` has the call, after checking that its absence comes with advice."""
    try:
        getattr(target, name)
    except AttributeError as problem:
        assert isinstance(target, AsyncClient | Client) or "; " in str(problem)  # noqa: PT017
        return False
    return True


@with_both_clients
@pytest.mark.parametrize("view", VIEWS)
def test_reads_respect_the_view(cluster, raw, kind, view):
    async def program(kv, c, reads):
        async with (
            c.of(kv).snapshot() as of_view,
            kv.snapshot() as whole,
            c.of(kv).begin() as txn,
            kv.begin() as outer,
        ):
            for reader in (c.of(kv), of_view, c.of(whole), txn, c.of(outer)):
                for name in sorted(READS):
                    if has_call(reader, name):
                        await reads(name, reader, c)

    run_program(
        program,
        kind,
        cluster.endpoints,
        Cell(raw, view),
        reads if kind is AsyncClient else blocking(reads),
    )


@with_both_clients
@pytest.mark.parametrize("view", VIEWS)
@pytest.mark.parametrize("through", ["client", "transaction", "view of a transaction"])
def test_writes_respect_the_view(cluster, raw, kind, view, through):
    async def program(kv):
        for name, (write, expected) in WRITES.items():
            c = Cell(raw, view)
            if through == "client":
                if not has_call(kv, name):
                    continue
                await write(c.of(kv), c)
            else:
                async with (c.of(kv) if through == "transaction" else kv).begin() as txn:
                    if not has_call(txn, name):
                        continue
                    write(txn if through == "transaction" else c.of(txn), c)
            assert c.has(c.new if name in ("increment", "append") else c.a) == expected, name
            assert c.has(c.b) == b"[2]"
            assert bool(raw.ttl(c.stored(c.a))) is (name == "touch")

    run_program(program, kind, cluster.endpoints)


@with_both_clients
@pytest.mark.parametrize("view", VIEWS)
def test_the_other_calls_respect_the_view(cluster, raw, kind, view):
    run_program(others, kind, cluster.endpoints, Cell(raw, view))


@with_both_clients
def test_views_of_a_transaction_commit_together_or_not_at_all(cluster, kind):
    async def program(kv):
        async def order(txn):
            stock = txn.prefixed("stock/").with_codec(Codec.JSON)
            stock.put("tea", await stock.get("tea") - 1)
            txn.prefixed("note/").with_codec(Codec.TEXT).put("tea", "sold")
            assert await txn.get("note/tea") == b"sold"
            if await stock.get("tea") < 0:
                raise LookupError

        shop = kv.prefixed("views/shop/")
        await shop.put("stock/tea", "1")
        await shop.run(order)
        assert await shop.delete("note/tea")
        with pytest.raises(LookupError):
            await shop.run(order)
        assert await shop.get_many(["stock/tea", "note/tea"]) == {b"stock/tea": b"0"}

    run_program(program, kind, cluster.endpoints)


@with_both_clients
def test_a_transaction_takes_the_prefix_and_the_codec_of_a_client(kind, cluster):
    async def program(kv):
        shop = kv.prefixed(f"using/{type(kv).__name__}/")
        stock = shop.prefixed("stock/").with_codec(Codec.of(int))
        orders = shop.prefixed("order/").with_codec(Codec.of(list[str]))
        await stock.put("tea", 5)
        seen = []

        async def buy(txn):
            seen.append(await txn.using(stock).get("tea"))
            if len(seen) == 1:
                with Client(cluster.endpoints, timeout_s=60) as other:
                    other.append(f"using/{type(kv).__name__}/stock/tea", "0")
            txn.using(stock).put("tea", seen[-1] - 1)
            txn.put("1", ["tea"])

        await orders.run(buy)
        assert (seen, await stock.get("tea"), await orders.get("1")) == ([5, 50], 49, ["tea"])

        with pytest.raises(TransactionConflict) as conflict:  # noqa: PT012
            async with orders.begin() as txn:
                txn.put("2", [str(await txn.using(stock).get("tea"))])
                await stock.put("tea", 0)
        assert conflict.value.key == f"using/{type(kv).__name__}/stock/tea".encode()

        async with shop.begin() as txn:
            for stranger in (type(kv)("127.0.0.1:1"), "stock/"):
                with pytest.raises(InvalidArgument, match="does not share"):
                    txn.using(stranger)

    run_program(program, kind, cluster.endpoints)


@with_both_clients
@pytest.mark.parametrize("tag", ["{one}", ""], ids=["one partition", "several"])
def test_a_failed_condition_names_its_key(kind, cluster, tag):
    async def program(kv, tag):
        kv = kv.prefixed(f"conditions/{type(kv).__name__}/{tag}/")
        await kv.put("taken", "")
        puts = [Put(key, "", if_absent=True) for key in ("a", "b", "taken", "c", "d")]

        async def write(txn):
            for each in puts:
                txn.do(each)

        async def read_first(txn):
            await txn.get_many(["w", "x", "y", "z"])
            await write(txn)

        async def read_afterwards(txn):
            await write(txn)
            await txn.get("taken")

        for call in (
            lambda: kv.put("taken", "", if_absent=True),
            lambda: kv.delete("taken", if_value="other"),
            lambda: kv.transaction(then=puts),
            lambda: kv.transaction([Compare.absent("taken")], 3 * [Get("a")], puts),
            lambda: kv.run(write),
            lambda: kv.run(read_first),
            lambda: kv.run(read_afterwards),
        ):
            with pytest.raises(ConditionFailed) as failure:
                await call()
            assert failure.value.key == b"taken"
        with pytest.raises(ConditionFailed) as failure:
            await kv.put("absent", "", if_exists=True)
        assert failure.value.key == b"absent"

    run_program(program, kind, cluster.endpoints, tag)
