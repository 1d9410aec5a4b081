"""Blocked clients are served in the order of their arrival, however pops and pushes interleave."""

import asyncio
from random import Random

import pytest

from tests.simulation.gateways import faults
from tests.simulation.gateways.site import Gateway, a_stage_for_gateways

JOBS = 8
GAPS_S = (0, 0, 0, 0.001, 0.005, 0.03)
"""Commands that arrive together share a transaction."""
QUEUES = {
    "RPUSH {queue} {job}": ("BLPOP {queue} 0", "BLMOVE {queue} {queue}:taken LEFT RIGHT 0"),
    "ZADD {queue} {job} {job}": ("BZPOPMIN {queue} 0",),
}
"""Each command that adds a job, with the commands that wait for one."""
SEEDS = [0, *[pytest.param(seed, marks=pytest.mark.chaos) for seed in range(1, 10)]]


@pytest.mark.parametrize("seed", SEEDS)
def test_the_nth_worker_gets_the_nth_job(seed):
    random = Random(seed)

    async def produce(connection, lines):
        for line in lines:
            await asyncio.sleep(random.choice(GAPS_S))
            await connection.ask(line)

    async def work(connections, lines):
        pops = []
        for connection, line in zip(connections, lines, strict=True):
            await asyncio.sleep(random.choice(GAPS_S))
            pops.append(asyncio.create_task(connection.ask(line)))
        return [int(x[1] if isinstance(x, list) else x) for x in await asyncio.gather(*pops)]

    with a_stage_for_gateways(seed, partitions=2) as stage:
        gateway, other = Gateway(stage, 0.001), Gateway(stage)
        workers = [gateway.connect() for _ in range(JOBS)]
        for queue in range(14):
            push, source = random.choice(list(QUEUES)), random.choice((gateway, gateway, other))
            pushes = [push.format(queue=queue, job=job) for job in range(JOBS)]
            pops = [random.choice(QUEUES[push]).format(queue=queue) for _ in workers]
            producing = source.program.start(produce(source.connect(), pushes))
            assert gateway.program.run(work(workers, pops)) == list(range(JOBS)), pops
            stage.result(producing)


@pytest.mark.parametrize(
    ("pop", "outage_s"), [("BLMOVE queue taken{0} LEFT RIGHT 0", 15), ("BLPOP other{0} queue 0", 7)]
)
def test_an_outage_keeps_the_order_of_the_workers(pop, outage_s):
    """The workers name different keys, so their attempts do not fail in their order."""
    with a_stage_for_gateways(partitions=2) as stage:
        gateway, other, pops = Gateway(stage), Gateway(stage), []
        workers = [gateway.connect() for _ in range(5)]
        for _ in faults.lost_requests(stage, gateway, None):
            for number, worker in enumerate(workers):
                pops.append(gateway.program.start(worker.ask(pop.format(number))))
                stage.wait(1)
            other.ask("RPUSH queue 0 1")
            stage.wait(outage_s - len(workers))
        stage.wait(12)
        gateway.ask("RPUSH queue 2 3 4")
        assert [stage.result(each)[-1] for each in pops] == list("01234")
