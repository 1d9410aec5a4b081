"""In an overload, the gateway limits its jobs, and refuses only those of new connections."""

import asyncio

from kvstore import Unavailable
from kvstore.gateways.redis.server.job import JobReplies, JobRequest
from kvstore.gateways.redis.server.job_window import JobWindow
from tests.client.thin_world import ThinWorld

TIMEOUT_S = 5.0
JOB_S = 0.02
WORK = JobRequest([], 0, 2)


class Cluster:
    """Serves one job after another."""

    def __init__(self, *, is_overloaded):
        self._turn = asyncio.Lock()
        self.longest_s = 0.0
        self.window = JobWindow(self._submit, TIMEOUT_S, lambda: is_overloaded)

    def _submit(self, _work):
        return asyncio.create_task(self._serve())

    async def _serve(self):
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        async with self._turn:
            await asyncio.sleep(JOB_S)
        self.longest_s = max(self.longest_s, now_s() - began_s)
        return JobReplies([], 0)

    async def flood(self, seconds):
        """Offers five times the capacity, and returns the results."""
        jobs = []
        for _ in range(round(5 * seconds / JOB_S)):
            jobs.append(asyncio.create_task(self.window.run(WORK, is_established=False)))
            await asyncio.sleep(JOB_S / 5)
        return await asyncio.gather(*jobs)


def test_a_flood_is_served_at_the_capacity_and_a_worker_is_never_refused():
    async def main():
        cluster = Cluster(is_overloaded=True)
        flood = asyncio.create_task(cluster.flood(10))
        while not flood.done():
            assert isinstance(await cluster.window.run(WORK, is_established=True), JobReplies)
        refused = [each for each in flood.result() if isinstance(each, Unavailable)]
        assert len(flood.result()) - len(refused) > 10 / JOB_S
        assert "overloaded; nothing was applied" in str(refused[0])
        assert cluster.longest_s < TIMEOUT_S / 2
        cluster.window.close()

    ThinWorld().run(main)


def test_slow_jobs_alone_hold_nothing_back():
    async def main():
        cluster = Cluster(is_overloaded=False)
        assert all(isinstance(each, JobReplies) for each in await cluster.flood(2))
        cluster.window.close()

    ThinWorld().run(main)


def test_the_job_of_a_client_that_has_left_never_starts():
    async def main():
        cluster = Cluster(is_overloaded=True)
        flood = asyncio.create_task(cluster.flood(2))
        await asyncio.sleep(1)
        left = WORK._replace(is_abandoned=lambda: True)
        assert isinstance(await cluster.window.run(left, is_established=True), Unavailable)
        await flood
        cluster.window.close()

    ThinWorld().run(main)


def test_the_window_opens_again_after_an_overload_although_jobs_are_slow():
    async def main():
        now_s, ends_s = asyncio.get_running_loop().time, []
        began_s = now_s()

        def submit(_work):
            return asyncio.create_task(asyncio.sleep(1.75))

        async def connection():
            while now_s() < began_s + 20:
                await window.run(WORK, is_established=True)
                ends_s.append(now_s() - began_s)

        window = JobWindow(submit, TIMEOUT_S, lambda: now_s() < began_s + 4)
        await asyncio.gather(*(connection() for _ in range(300)))
        assert sum(13 < each <= 20 for each in ends_s) > 0.95 * 300 * 7 / 1.75
        window.close()

    ThinWorld().run(main)


def test_jobs_that_are_stuck_in_an_outage_hold_up_others_only_briefly():
    async def main():
        def submit(work):
            return asyncio.create_task(asyncio.sleep(TIMEOUT_S if work is WORK else 0))

        window = JobWindow(submit, TIMEOUT_S, lambda: False)
        stuck = asyncio.gather(*(window.run(WORK, is_established=True) for _ in range(5000)))
        await asyncio.sleep(0)
        async with asyncio.timeout(1.5):
            await window.run(WORK._replace(database=1), is_established=True)
        await stuck
        window.close()

    ThinWorld().run(main)


def test_jobs_that_succeed_in_half_of_their_timeout_keep_their_rate_in_an_overload():
    async def main():
        now_s, jobs = asyncio.get_running_loop().time, []
        began_s = now_s()

        def submit(_work):
            job_s = min(0.3 + (now_s() - began_s) / 2, TIMEOUT_S / 2)
            return asyncio.create_task(asyncio.sleep(job_s, "served"))

        window = JobWindow(submit, TIMEOUT_S, lambda: now_s() > began_s + 1)
        for _ in range(2000):
            jobs.append(asyncio.create_task(window.run(WORK, is_established=False)))
            await asyncio.sleep(0.01)
        assert set(await asyncio.gather(*jobs)) == {"served"}
        window.close()

    ThinWorld().run(main)
