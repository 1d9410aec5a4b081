"""The semaphore of examples/recipes/README.md keeps its promises."""

import asyncio
import re
from pathlib import Path

import pytest

from kvstore import Fenced
from tests.simulation.stage import a_stage

RECIPES = (Path(__file__).parents[3] / "examples/recipes/README.md").read_text()
RECIPE = re.search(r"## A fair semaphore.*?```python\n(.*?yield slot\n)", RECIPES, re.DOTALL)[1]
SLOTS, TTL_S = 2, 3


class Worker:
    """A program that holds a slot until `leave` is called."""

    def __init__(self, stage):
        self.program, self.slot, self._stays = stage.program(), None, True
        self.task = self.program.start(self._work())
        stage.wait(0.2)

    async def _work(self):
        names = {"kv": self.program.kv}
        exec(RECIPE, names)
        async with names["one_of"]("jobs", SLOTS, TTL_S) as slot:
            self.slot = slot
            while self._stays:
                await asyncio.sleep(0.05)
            self.slot = None

    def leave(self):
        self._stays = False

    def cut_off(self):
        self.program.holds = lambda _node, _request: True


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


def working(workers):
    return [number for number, each in enumerate(workers) if each.slot and not each.slot.is_lost]


def test_callers_get_the_slots_in_the_order_of_their_arrival(stage):
    workers = [Worker(stage) for _ in range(7)]
    stage.wait(4 * TTL_S)  # renewals keep the slots and the queue
    for number in range(1, len(workers)):
        assert working(workers) == [0, number]
        workers[number].leave()
        workers.append(Worker(stage))  # a newcomer must not overtake
        stage.wait(0.5)


def test_the_slot_of_a_dead_holder_is_free_after_its_ttl_and_fenced(stage):
    workers = [Worker(stage) for _ in range(3)]
    fence = workers[0].slot.fence
    workers[0].cut_off()
    stage.wait(TTL_S + 0.5)
    assert working(workers) == [1, 2]
    late = stage.program()
    with pytest.raises(Fenced):
        late.run(late.kv.put("{jobs}result", "late", fence=fence))


def test_a_dead_waiter_delays_the_next_by_at_most_its_ttl(stage):
    workers = [Worker(stage) for _ in range(4)]
    workers[2].cut_off()
    workers[0].leave()
    stage.wait(TTL_S + 0.5)
    assert working(workers) == [1, 3]


@pytest.mark.parametrize(("cancelled", "expected"), [(2, [3]), (3, [2]), (1, [2, 3])])
def test_a_cancelled_caller_gives_up_its_place_at_once(stage, cancelled, expected):
    workers = [Worker(stage) for _ in range(4)]

    async def cancel():
        workers[cancelled].task.cancel()

    workers[cancelled].program.run(cancel())
    workers[0].leave()
    stage.wait(0.5)
    assert [each for each in working(workers) if each > 1] == expected


def test_the_queue_survives_a_failover(stage):
    workers = [Worker(stage) for _ in range(4)]
    receipts, observer = [], stage.program()
    observer.run(observer.kv.put("{jobs}probe", "", receipts=receipts))
    stage.leader(receipts[0].partition).kill()
    stage.wait(2 * TTL_S)
    assert working(workers) == [0, 1]
    workers[0].leave()
    stage.wait(0.5)
    assert working(workers) == [1, 2]
