"""`locks` lists exactly what programs hold, by reads alone, and moves no large value."""

from dataclasses import replace
from random import Random

import pytest

from kvstore import Codec, HeldLock, PermissionDenied
from kvstore.client.lock import listing
from kvstore.client.lock.holder import HOLDER_BYTES_MAX, new_owner
from kvstore.client.lock.lock_queue import LockQueue
from kvstore.security.access import Role
from tests.simulation.stage import a_stage
from tests.simulation.users import make_users

TTL_S = 30
PIECES = (b"a", b"b", b"/", b"{t}", b"{u}", b"{", b"}", b"/queue/", b"\xff", b"\0")
HOLDERS = (None, b"ada", b"\xff \n", b"x" * HOLDER_BYTES_MAX)


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


def without_ttls(locks):
    assert all(0 < each.ttl_s <= TTL_S for each in locks)
    return [replace(each, ttl_s=0) for each in locks]


def hold(program, name, random):
    """Takes a lock in one of the ways that programs do. Returns its holder and token, and whether
    its value reveals it."""
    kv, holder = program.kv, random.choice(HOLDERS)
    match random.choice(("lock", "lock", "campaign", "unmarked")):
        case "unmarked":
            owner = random.randbytes(16)
            return owner.hex().encode(), program.run(kv.put(name, owner, ttl=TTL_S)), False
        case "campaign":
            term = program.run(kv._candidate(name, b"leader", TTL_S).next_term())
            return b"leader", term.fence.token, True
    lock = kv.lock(name, ttl=TTL_S, holder=holder)
    program.run(lock.acquire())
    return holder or program.run(lock.holder()), lock.token, True


@pytest.mark.parametrize("seed", range(2))
def test_the_listing_has_exactly_the_held_locks_of_its_prefix(stage, seed, monkeypatch):
    monkeypatch.setattr(listing, "COUNTED_KEYS_MAX", 3)
    monkeypatch.setattr(listing, "COUNTED_AT_ONCE", 2)
    monkeypatch.setattr(listing, "_READS_AT_ONCE", 2)
    random, holding, waiting, reader = Random(seed), *(stage.program() for _ in range(3))
    names = sorted({b"".join(random.choices(PIECES, k=random.randint(1, 4))) for _ in range(50)})
    names = [each for each in names if not each.endswith(b"/queue/")]  # a marker may be there
    random.shuffle(names)
    for name in names[20:]:
        value, ttl = random.randbytes(random.choice((0, 16, 2000))), random.choice((None, TTL_S))
        holding.run(holding.kv.put(name, value, ttl=ttl))
    held = []
    for name in sorted(names[:20]):
        holder, token, is_marked = hold(holding, name, random)
        waiters = random.randrange(4) * LockQueue(waiting.kv, b"", name).is_supported
        for its_name in random.choices(HOLDERS, k=waiters):
            waiting.start(waiting.kv.lock(name, ttl=TTL_S, holder=its_name, timeout_s=99).acquire())
        held += [HeldLock(name, holder, token, 0, waiters)] * bool(is_marked or waiters)
    stage.wait(1.5)
    for prefix in (b"", b"none", *PIECES, held[0].name, held[-1].name + b"/queue"):
        within = [each for each in held if each.name.startswith(prefix)]
        assert without_ttls(reader.run(reader.kv.locks(prefix=prefix))) == within
        view, cut = reader.kv.prefixed(prefix[:1]).with_codec(Codec.JSON), len(prefix[:1])
        found = without_ttls(reader.run(view.locks(prefix=prefix[1:])))
        assert found == [replace(each, name=each.name[cut:]) for each in within]
    alone = [reader.run(listing.held_lock(reader.kv._core, each, None)) for each in sorted(names)]
    assert without_ttls([each for each in alone if each]) == held


def test_a_lock_is_listed_through_the_deaths_of_its_holder_and_waiters(stage):
    first, second, third, reader = (stage.program() for _ in range(4))

    def listed():
        return [(each.holder, each.token, each.waiters) for each in reader.run(reader.kv.locks())]

    lock = first.kv.lock("job", holder="first")
    first.run(lock.acquire())
    token = lock.token
    for program, ttl_s in ((second, 8), (third, 3)):
        program.start(program.kv.lock("job", holder="next", ttl=ttl_s, timeout_s=99).acquire())
        stage.wait(0.5)
        program.holds = lambda _node, _request: True
    assert listed() == [(b"first", token, 2)]
    stage.wait(3.5)
    assert listed() == [(b"first", token, 1)]
    queue = LockQueue(reader.kv, b"", b"job")
    first.holds = lambda _node, _request: True
    reader.run(reader.kv.delete("job"))
    reader.run(queue.give_to_first(reader.run(queue.head()), 5))
    stage.wait(2)
    (handed,) = reader.run(reader.kv.locks())
    assert (handed.holder, handed.token > token, handed.waiters) == (None, True, 0)
    assert handed.ttl_s == pytest.approx(6, abs=0.3)
    stage.wait(6.5)
    assert listed() == []


def test_a_new_holder_that_still_has_its_entry_is_no_waiter(stage):
    program, owner = stage.program(), new_owner(Random(1), is_named=False)
    kv = program.kv
    queue = LockQueue(kv, b"", b"job")
    program.run(kv.transaction([], queue.renewal_writes(queue.new_entry_key(owner), TTL_S)))
    assert program.run(kv.locks()) == []
    program.run(kv.put("job", owner, ttl=TTL_S))
    assert [each.waiters for each in program.run(kv.locks())] == [0]
    program.run(kv.put("job", owner))  # no lock lasts for ever
    assert program.run(kv.locks()) == []


def test_a_busy_lock_never_shows_the_token_of_one_holder_with_the_name_of_another(stage):
    working, reader, holders = stage.program(), stage.program(), {}

    async def work(me):
        for _ in range(10):
            async with working.kv.lock("busy", holder=me, timeout_s=99) as lock:
                holders[lock.token] = me

    tasks, seen = [working.start(work(b"%d" % each)) for each in range(3)], []
    while not all(each.done() for each in tasks):
        seen += reader.run(reader.kv.locks())
    assert any(each.holder for each in seen)
    assert all(each.holder in (None, holders[each.token]) and each.waiters < 3 for each in seen)


def test_only_small_values_that_expire_cross_the_network(stage):
    writer, reader = stage.program(), stage.program(name="lister")
    writer.run(writer.kv.put_many({f"photo/{n}": bytes(50_000) for n in range(5)}, ttl=TTL_S))
    writer.run(writer.kv.put_many({f"user/{n}": bytes(1000) for n in range(50)}))
    examined = []
    assert reader.run(reader.kv.locks(progress=examined.append)) == []
    (caller,) = [each for each in writer.run(writer.kv.callers()) if each.program == "lister"]
    assert (examined[-1], caller.bytes < 5000) == (55, True)


def test_the_right_to_read_the_prefix_is_enough_and_is_needed():
    with a_stage(auth="on") as stage:
        roles = Role("owner", (b"",), (b"",)), Role("viewer", (b"app/",))
        owner, viewer = map(stage.program, make_users(stage, *roles))
        owner.run(owner.kv.lock("app/job", holder="ada").acquire())
        assert [each.holder for each in viewer.run(viewer.kv.locks(prefix="app/"))] == [b"ada"]
        with pytest.raises(PermissionDenied):
            viewer.run(viewer.kv.locks())
