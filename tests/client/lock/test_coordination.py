"""Registrations, campaigns and the holders of locks, in both clients."""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, aclosing, closing, contextmanager
from random import Random
from types import SimpleNamespace

import pytest

from kvstore import AsyncClient, Client, Codec
from kvstore.client.lock.lock import Lock
from kvstore.errors import (
    ClientClosed,
    Fenced,
    InvalidArgument,
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
    Unavailable,
)
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client import fake_cluster as fake
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import FakeCluster
from tests.client.lock.test_lock import expire
from tests.client.lock.test_lock_queue import queue_entries
from tests.support.usage import another_client
from tests.support.waiting import until

NAME = "{jobs}leader"
KEY = b"service/web/1"
DENIAL = fake.every_section(kv_pb2.SECTION_STATUS_DENIED)


@pytest.fixture
async def other(cluster: FakeCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(cluster.endpoints, random=Random(2)) as client:
        yield client


@contextmanager
def failing(cluster: FakeCluster, fault: fake.Fault | None = None) -> Iterator[None]:
    """All nodes fail all calls; by default as in an outage."""
    for node in cluster.nodes.values():
        node.always = fault or fake.every_section(kv_pb2.SECTION_STATUS_NOT_LEADER)
    try:
        yield
    finally:
        for node in cluster.nodes.values():
            node.always = None


async def test_a_registration_is_renewed_and_then_removed(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    async with kv.register(KEY, "here", ttl=0.6):
        first = await kv.get_record(KEY)
        expire(cluster, 0.4)
        await kv.wait_for(KEY, "changed", revision=first.mod_revision)
        expire(cluster, 0.4)
        renewed = await kv.get_record(KEY)
        assert (renewed.value, renewed.create_revision) == (b"here", first.create_revision)
    assert cluster.data == {}


async def test_a_registration_returns_after_an_outage_and_logs_it_once(
    kv: AsyncClient, cluster: FakeCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async with kv.register(KEY, "here", ttl=0.3):
        with failing(cluster):
            await asyncio.sleep(0.6)
            expire(cluster, 0.6)
            assert cluster.data == {}
        await until(lambda: KEY in cluster.data, within_s=0.6)
    assert caplog.text.count("cannot renew") == 1


async def test_a_registration_leaves_another_value_alone_and_warns_once(
    kv: AsyncClient, caplog: pytest.LogCaptureFixture
) -> None:
    async with kv.register(KEY, "old", ttl=0.3):
        await another_client(kv).put(KEY, "new")
        await until(lambda: "another value" in caplog.text)
        await asyncio.sleep(0.3)
    assert (await kv.get(KEY), await kv.ttl(KEY)) == (b"new", None)
    assert caplog.text.count("another value") == 1


async def test_a_registration_uses_the_prefix_and_the_codec(kv: AsyncClient) -> None:
    app = kv.prefixed("app/").with_codec(Codec.JSON)
    async with app.register("web", {"port": 80}):
        assert await kv.with_codec(Codec.JSON).get("app/web") == {"port": 80}
    assert not await kv.exists("app/web")


async def test_a_registration_that_cannot_be_written_raises_and_can_be_entered_again(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    registration = kv.register(KEY, "here", ttl=60)
    with failing(cluster, DENIAL), pytest.raises(PermissionDenied):
        await registration.__aenter__()
    async with registration:
        with pytest.raises(RuntimeError, match="already active"):
            await registration.__aenter__()
        assert KEY in cluster.data


async def test_closing_the_client_ends_its_registrations_and_terms(
    other: AsyncClient, cluster: FakeCluster
) -> None:
    async with other.register(KEY, "here"), aclosing(other.campaign(NAME, "a")) as terms:
        term = await anext(terms)
        following = asyncio.create_task(term.lost.wait())
        await other.aclose()
        await following
        assert cluster.data == {}
        with pytest.raises(ClientClosed):
            await anext(terms)


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_closing_the_client_withdraws_its_candidates(
    kv: AsyncClient, other: AsyncClient, cluster: FakeCluster, is_cancelled: bool
) -> None:
    async with kv.lock(NAME, ttl=60):
        waiting = [asyncio.ensure_future(anext(other.campaign(NAME, me, ttl=60))) for me in "ab"]
        await until(lambda: len(queue_entries(cluster)) == 2)
        if is_cancelled:
            waiting[0].cancel()
        await other.aclose()
        assert not queue_entries(cluster)
        _, second = await asyncio.gather(*waiting, return_exceptions=True)
        assert isinstance(second, ClientClosed)
    assert await kv.lock(NAME).acquire(blocking=False)


async def test_a_closing_client_does_not_elect_its_own_next_candidate(
    other: AsyncClient, cluster: FakeCluster
) -> None:
    async with aclosing(other.campaign(NAME, "a", ttl=60)) as terms:
        await anext(terms)
        waiting = asyncio.ensure_future(anext(other.campaign(NAME, "b", ttl=60)))
        await until(lambda: bool(queue_entries(cluster)))
        await other.aclose()
        with pytest.raises(ClientClosed):
            await waiting
    assert NAME.encode() not in cluster.data


async def test_candidates_take_turns_and_the_former_leader_is_fenced(
    kv: AsyncClient, other: AsyncClient, cluster: FakeCluster
) -> None:
    holder = kv.lock(NAME).holder
    assert await holder() is None
    async with aclosing(kv.campaign(NAME, "a")) as a, aclosing(other.campaign(NAME, "b")) as b:
        first = await anext(a)
        waiting = asyncio.ensure_future(anext(b))
        await until(lambda: bool(queue_entries(cluster)))
        assert await holder() == b"a"
        again = asyncio.ensure_future(anext(a))
        second = await waiting
        assert (first.lost.is_set(), second.lost.is_set()) == (True, False)
        assert await holder() == b"b"
        with pytest.raises(Fenced):
            await kv.put("{jobs}done", "late", fence=first.fence)
        await b.aclose()
        assert first.fence.token < second.fence.token < (await again).fence.token
    assert await holder() is None


async def test_an_outage_ends_a_term_but_not_the_campaign(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    async with aclosing(kv.campaign(NAME, "a", ttl=0.5)) as terms:
        first = await anext(terms)
        with failing(cluster):
            await asyncio.wait_for(first.lost.wait(), 0.6)
            following = asyncio.ensure_future(anext(terms))
            expire(cluster, 1)
            await asyncio.sleep(2.5)
            assert not following.done()
        second = await asyncio.wait_for(following, 1.0)
        assert second.fence.token > first.fence.token


async def test_a_campaign_outlasts_refusals_but_not_a_missing_permission(
    kv: AsyncClient,
    cluster: FakeCluster,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def refuse_at_first(lock: Lock) -> bool:
        if refusals:
            raise refusals.pop()
        return await acquire(lock)

    acquire, refusals = Lock.acquire, [ResourceExhausted("full"), Unavailable("down")]
    monkeypatch.setattr(Lock, "acquire", refuse_at_first)
    async with aclosing(kv.campaign(NAME, "a", ttl=0.5)) as terms:
        await anext(terms)
        assert caplog.text.count("cannot campaign") == 1
        with failing(cluster, DENIAL), pytest.raises(PermissionDenied):
            await anext(terms)


async def test_a_term_ends_when_its_key_is_deleted(kv: AsyncClient) -> None:
    async with aclosing(kv.campaign(NAME, "a", ttl=0.9)) as terms:
        term = await anext(terms)
        await another_client(kv).delete(NAME)
        await asyncio.wait_for(term.lost.wait(), 0.6)


@pytest.mark.parametrize("how", ["break", "raise", "cancel"])
async def test_leaving_the_loop_resigns(kv: AsyncClient, cluster: FakeCluster, how: str) -> None:
    async def lead() -> None:
        async for term in kv.campaign(NAME, "a", ttl=60):
            is_elected.set()
            if how == "raise":
                raise ZeroDivisionError
            if how == "cancel":
                await term.lost.wait()
            break

    is_elected = asyncio.Event()
    task = asyncio.create_task(lead())
    await is_elected.wait()
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)
    await until(lambda: cluster.data == {})


async def test_a_failed_leader_resigns_although_a_traceback_holds_its_campaign(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    terms = kv.campaign(NAME, "a", ttl=600)
    with pytest.raises(ZeroDivisionError):  # noqa: PT012
        async for _term in terms:
            raise ZeroDivisionError
    await until(lambda: cluster.data == {})


@pytest.mark.parametrize("is_iterated", [False, True])
async def test_the_end_of_the_block_ends_the_campaign_without_garbage_collection(
    kv: AsyncClient, cluster: FakeCluster, is_iterated: bool
) -> None:
    async with kv.campaign(NAME, "a", ttl=600) as campaign:
        terms = aiter(campaign) if is_iterated else campaign
        term = await anext(terms)
        assert not term.lost.is_set()
    assert (term.lost.is_set(), cluster.data) == (True, {})
    assert [each async for each in terms] == []


async def test_a_campaign_that_is_closed_while_it_waits_yields_no_term(
    kv: AsyncClient, other: AsyncClient, cluster: FakeCluster
) -> None:
    async with other.lock(NAME), aclosing(kv.campaign(NAME, "a", ttl=600)) as campaign:
        waiting = asyncio.ensure_future(anext(aiter(campaign), None))
        await until(lambda: len(cluster.data) > 1)
    assert await waiting is None
    assert cluster.data == {}


def test_a_blocking_campaign_ends_with_its_loop_or_its_block(background: BackgroundCluster) -> None:
    with Client(background.cluster.endpoints, timeout_s=60) as kv:
        with kv.campaign(NAME, "a", ttl=600) as campaign:
            with pytest.raises(ZeroDivisionError):  # noqa: PT012
                for _term in campaign:
                    raise ZeroDivisionError
            assert background.cluster.data == {}
            terms = iter(campaign)
            term = next(terms)
            assert not term.lost.is_set()
        assert (term.lost.is_set(), background.cluster.data) == (True, {})
        assert [*terms, *campaign] == []


async def test_the_holder_of_a_lock_is_its_name_or_a_random_id(kv: AsyncClient) -> None:
    async with kv.lock(NAME, holder="host-a") as lock:
        assert await lock.holder() == b"host-a"
    async with kv.lock(NAME) as lock:
        assert len(bytes.fromhex((await lock.holder()).decode())) == 16
    await kv.put(NAME, "a value")
    with pytest.raises(InvalidArgument, match="not a lock"):
        await lock.holder()


def test_invalid_arguments_are_refused_at_the_call() -> None:
    kv = AsyncClient()
    with pytest.raises(InvalidArgument, match="holder has 0 bytes"):
        kv.campaign(NAME, "")
    with pytest.raises(InvalidArgument, match="a lock needs a TTL"):
        kv.campaign(NAME, "a", ttl=None)
    with pytest.raises(InvalidArgument, match="a registration needs 100 ms"):
        kv.register(KEY, "here", ttl=0.01)


@pytest.mark.parametrize("is_noticed", [True, False])
async def test_releasing_a_lost_lock_logs_one_warning(
    kv: AsyncClient, caplog: pytest.LogCaptureFixture, is_noticed: bool
) -> None:
    async with kv.lock(NAME):
        pass
    assert not caplog.records
    async with kv.lock(NAME, ttl=0.3 if is_noticed else 60) as lock:
        await another_client(kv).delete(NAME)
        await until(lambda: lock.is_lost == is_noticed)
    assert [(each.levelname, "was lost" in each.message) for each in caplog.records] == [
        ("WARNING", True)
    ]


def test_the_blocking_client_registers_and_campaigns(background: BackgroundCluster) -> None:
    with Client(background.cluster.endpoints, timeout_s=60) as kv:
        with kv.register(KEY, "here", ttl=60):
            assert kv.get(KEY) == b"here"
        tokens = []
        for term in kv.campaign(NAME, "a", ttl=60):
            tokens.append(term.fence.token)
            assert kv.lock(NAME).holder() == b"a"
            assert not term.lost.wait(0.01)
            if len(tokens) == 2:
                break
            threading.Timer(0.01, term.lost.set).start()
            assert term.lost.wait()
        assert tokens[0] < tokens[1]
        assert background.cluster.data == {}


@pytest.mark.parametrize("what", ["registration", "term"])
def test_an_interrupt_does_not_stop_the_cleanup(
    background: BackgroundCluster, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    def interrupt(*_arguments: object) -> None:
        raise KeyboardInterrupt

    waiter = SimpleNamespace(acquire=interrupt, release=lambda: None)
    with Client(background.cluster.endpoints, timeout_s=60) as kv, ExitStack() as block:
        if what == "term":
            next(block.enter_context(closing(kv.campaign(KEY, "a", ttl=600))))
        else:
            block.enter_context(kv.register(KEY, "here", ttl=600))
        may_go_on = threading.Event()
        kv._background.call_soon(may_go_on.wait)  # the interrupt comes before the cleanup begins
        with monkeypatch.context() as patch:
            patch.setattr("kvstore.client.sync.handover.new_waiter", lambda: waiter)
            with pytest.raises(KeyboardInterrupt):
                block.close()
        may_go_on.set()
        kv.wait_for(KEY, "gone", timeout_s=20)


def test_closing_the_blocking_client_wakes_its_leader(background: BackgroundCluster) -> None:
    def lead() -> None:
        for term in kv.campaign(NAME, "a", ttl=60):
            is_elected.set()
            term.lost.wait()

    is_elected = threading.Event()
    with ThreadPoolExecutor() as threads:
        with Client(background.cluster.endpoints, timeout_s=60) as kv:
            leader = threads.submit(lead)
            assert is_elected.wait(60)
        assert isinstance(leader.exception(60), ClientClosed)


def test_a_lock_object_in_two_threads_says_what_to_do(background: BackgroundCluster) -> None:
    with Client(background.cluster.endpoints, timeout_s=60) as kv, kv.lock(NAME) as lock:
        with ThreadPoolExecutor() as threads:
            problem = threads.submit(lock.acquire).exception()
        assert "Call kv.lock once in each thread" in str(problem)
        lock.check()


async def test_an_updated_registration_is_renewed_and_removed(
    kv: AsyncClient, cluster: FakeCluster, caplog: pytest.LogCaptureFixture
) -> None:
    async with kv.with_codec(Codec.JSON).register(KEY, {"load": 0}, ttl=0.3) as registration:
        await asyncio.gather(*(registration.update({"load": load}) for load in range(9)))
        with pytest.raises(InvalidArgument):
            await registration.update("x" * (2 << 20))
        expire(cluster, 1)
        await until(lambda: cluster.data == {KEY: b'{"load":8}'})
        assert 0 < await kv.ttl(KEY) <= 0.3
    assert cluster.data == {}
    assert caplog.text == ""
    with pytest.raises(InvalidArgument, match="is not registered"):
        await registration.update({"load": 9})


@pytest.mark.parametrize("is_applied", [False, True])
async def test_a_registration_owns_both_values_after_an_update_of_unknown_outcome(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch, is_applied: bool
) -> None:
    async def lose_response(*arguments: object, **options: object) -> None:
        if is_applied:
            await put(*arguments, **options)
        raise OutcomeUnknown("no response")

    async with kv.register(KEY, "old", ttl=0.3) as registration:
        put = registration._client.put
        monkeypatch.setattr(registration._client, "put", lose_response)
        with pytest.raises(OutcomeUnknown):
            await registration.update("new")
        renewed = await kv.wait_for(KEY, "changed")
        assert renewed.value == (b"new" if is_applied else b"old")
    assert cluster.data == {}
