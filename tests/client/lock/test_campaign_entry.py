"""The block of a campaign runs only on a leader, and a failed entry leaves nothing behind."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from kvstore import AsyncClient, Client, ClientClosed, Fenced, LockLost, LockTimeout
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import FakeCluster
from tests.support.both_clients import run_program, with_both_clients
from tests.support.waiting import block_until, until

NAME = "{jobs}leader"
LONG_S, TIMEOUT_S = 600, 30


def stored_keys(cluster: FakeCluster) -> list[bytes]:
    """Returns all keys but the marker of the queue, which ends with its TTL."""
    return [key for key in list(cluster.data) if not key.endswith(b"/queue/")]


async def the_loop_gets_the_term_of_the_entry_and_then_later_ones(kv):
    fences = []
    async with kv.campaign(NAME, "a", ttl=LONG_S) as terms:
        assert await kv.lock(NAME).holder() == b"a"
        first = terms.fence
        async for term in terms:
            assert (term.lost.is_set(), terms.lost.is_set()) == (False, False)
            assert terms.fence == term.fence
            fences.append(term.fence)
            if len(fences) == 2:
                break
    assert first == fences[0]
    assert fences[0].token < fences[1].token


async def the_loop_skips_a_term_that_was_lost_since_the_entry(kv):
    async with kv.campaign(NAME, "a", ttl=LONG_S) as terms:
        first = terms.fence
        terms.lost.set()
        term = await anext(terms)
        assert not term.lost.is_set()
        assert term.fence.token > first.token


async def a_block_without_a_loop_has_a_fence_and_sees_its_end(kv):
    async with kv.campaign(NAME, "a", ttl=LONG_S) as term:
        assert not term.lost.is_set()
        await kv.delete("{jobs}done", fence=term.fence)
    assert term.lost.is_set()
    async with kv.campaign(NAME, "b", ttl=LONG_S) as successor:
        await kv.delete("{jobs}done", fence=successor.fence)
        with pytest.raises(Fenced):
            await kv.put("{jobs}done", "late", fence=term.fence)


async def a_candidate_has_no_fence_before_its_first_term(kv):
    campaign = kv.campaign(NAME, "a")
    for name in ("fence", "lost"):
        with pytest.raises(LockLost, match="has had no term"):
            getattr(campaign, name)


async def entering_keeps_a_running_term(kv):
    campaign = kv.campaign(NAME, "a", ttl=LONG_S)
    term = await anext(campaign)
    async with campaign:
        assert not term.lost.is_set()


async def a_second_block_is_refused_and_spares_the_first(kv):
    async with kv.campaign(NAME, "a", ttl=LONG_S) as campaign:
        with pytest.raises(RuntimeError, match="is in use"):
            async with campaign:
                pass
        assert not campaign.lost.is_set()
    with pytest.raises(LockTimeout, match="is closed"):
        async with campaign:
            pass


@with_both_clients
@pytest.mark.parametrize(
    "program",
    [
        the_loop_gets_the_term_of_the_entry_and_then_later_ones,
        the_loop_skips_a_term_that_was_lost_since_the_entry,
        a_block_without_a_loop_has_a_fence_and_sees_its_end,
        a_candidate_has_no_fence_before_its_first_term,
        entering_keeps_a_running_term,
        a_second_block_is_refused_and_spares_the_first,
    ],
)
def test_a_block_and_its_terms(kind, background, program) -> None:
    run_program(program, kind, background.cluster.endpoints)
    assert background.cluster.data == {}


async def test_blocks_run_on_one_candidate_at_a_time(kv: AsyncClient) -> None:
    holders = []

    async def stand(me: bytes) -> None:
        async with kv.campaign(NAME, me, ttl=LONG_S):
            holders.append((me, await kv.lock(NAME).holder()))

    await asyncio.gather(*map(stand, (b"a", b"b", b"c")))
    assert sorted(holders) == [(b"a", b"a"), (b"b", b"b"), (b"c", b"c")]


@pytest.mark.parametrize(
    ("how", "is_taken"),
    [("cancel", False), ("timeout", True), ("close", True), ("close the client", True)],
)
async def test_an_entry_that_is_ended_at_any_step_leaves_nothing(
    kv: AsyncClient, cluster: FakeCluster, how: str, is_taken: bool
) -> None:
    """Ends the entry after each number of turns of the event loop. With `is_taken`, the candidate
    is in the queue by then, and the leader resigns."""
    for turns in count():
        async with AsyncClient(cluster.endpoints) as own:
            leader, entry = kv.lock(NAME, ttl=LONG_S), Entry(own)
            if is_taken:
                await leader.acquire()
            task = asyncio.create_task(entry.run())
            if is_taken:
                await until(lambda: len(stored_keys(cluster)) > 1)
                assert not entry.has_succeeded
            resignation = asyncio.create_task(leader.release())
            for _ in range(turns):
                await asyncio.sleep(0)
            if entry.has_succeeded:
                task.cancel()
                await asyncio.wait((task, resignation))
                break
            await entry.end(how, task)
            await resignation
            assert not stored_keys(cluster)
    assert turns > 1


class Entry:
    """A candidate that stays in its block until its term is over."""

    def __init__(self, kv: AsyncClient) -> None:
        self._kv, self._campaign = kv, kv.campaign(NAME, "standby", ttl=LONG_S)
        self._limit = asyncio.timeout(None)
        self.has_begun = self.has_succeeded = False

    async def run(self) -> None:
        self.has_begun = True
        async with self._limit, self._campaign as term:
            self.has_succeeded = True
            assert not term.lost.is_set()
            await term.lost.wait()

    async def end(self, how: str, task: asyncio.Task[None]) -> None:
        if how == "close":
            expected = LockTimeout
            await self._campaign.aclose()
        elif how == "close the client":
            expected = ClientClosed
            await self._kv.aclose()
        elif how == "timeout" and self.has_begun:
            expected = TimeoutError
            self._limit.reschedule(0)
        else:
            expected = asyncio.CancelledError
            task.cancel()
        (outcome,) = await asyncio.gather(task, return_exceptions=True)
        assert isinstance(outcome, expected) or (outcome is None and self.has_succeeded)


@pytest.mark.parametrize(("closes", "error"), [("campaign", LockTimeout), ("client", ClientClosed)])
def test_another_thread_can_end_an_entry(background: BackgroundCluster, closes, error) -> None:
    cluster = background.cluster
    with Client(cluster.endpoints) as kv, ThreadPoolExecutor() as threads:
        with kv.lock(NAME, ttl=LONG_S), Client(cluster.endpoints) as own:
            campaign = own.campaign(NAME, "standby", ttl=LONG_S)
            entry = threads.submit(campaign.__enter__)
            block_until(lambda: len(stored_keys(cluster)) > 1 or entry.done())
            (campaign if closes == "campaign" else own).close()
            assert isinstance(entry.exception(TIMEOUT_S), error)
            assert stored_keys(cluster) == [NAME.encode()]
        assert kv.lock(NAME).holder() is None
