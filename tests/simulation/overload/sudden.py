"""Bursts that hit a calm cluster, and what they cost in leaders and in unknown outcomes.

python -m tests.simulation.overload.sudden 11 16 [NAME...]    # prints each seed, and the sums
"""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple
from unittest.mock import patch

from kvstore import OutcomeUnknown
from kvstore.proof.simulation.node_checks import StepDownChecker
from kvstore.proof.simulation.runtime.cpu import ALL_WORK, WorkCosts
from tests.simulation.overload.load import SHARE, TIMEOUT_S, a_load, hot_update, transfer
from tests.simulation.overload.servable import COSTS


@dataclass(frozen=True)
class Burst:
    call: Callable
    clients: int
    per_s: int = 0
    tasks: int = 0
    """If there is no rate: this many tasks each await one call after another."""
    share: float = 0.05
    costs: WorkCosts = COSTS
    partitions: int = 6
    seconds: int = 10


BURSTS = {
    "hot-100": Burst(hot_update, 100, per_s=150, share=0.04, costs=ALL_WORK),
    "hot-300": Burst(hot_update, 300, per_s=150, share=0.04, costs=ALL_WORK),
    "costly-1": Burst(transfer, 1, per_s=300, seconds=12),
    "costly-16": Burst(transfer, 16, per_s=150, seconds=12),
    "costly-tasks": Burst(transfer, 1, tasks=1000, seconds=16),
    "transfers-32": Burst(transfer, 32, per_s=400, share=SHARE, costs=ALL_WORK, partitions=16),
    "transfers-300": Burst(transfer, 300, per_s=200, share=SHARE, costs=ALL_WORK, partitions=16),
}


class Toll(NamedTuple):
    lost_leaders: int
    unknown_outcomes: int
    served: int


def run(burst, seed):
    step_downs = []
    with (
        patch.object(StepDownChecker, "on_step_down", lambda *_: step_downs.append(1)),
        a_load(burst.clients, partitions=burst.partitions, seed=seed) as load,
    ):
        for kv in load.clients:
            load.run(kv.get("{hot}0"))
        load.limit(burst.share, burst.costs)
        load.offer(burst.call, 5, 1)
        load.wait_until_calm()
        step_downs.clear()
        load.calls.clear()
        if burst.per_s:
            load.offer(burst.call, burst.per_s, burst.seconds)
        else:
            load.repeat(burst.call, burst.tasks, burst.seconds)
        load.stage.wait(TIMEOUT_S + 0.5)
        unknown = sum(isinstance(each, OutcomeUnknown) for each in load.errors())
        return Toll(len(step_downs), unknown, len(load.calls) - len(load.errors()))


def total(tolls):
    return Toll(*map(sum, zip(*tolls, strict=True)))


if __name__ == "__main__":
    for name in sys.argv[3:] or BURSTS:
        tolls = [run(BURSTS[name], seed) for seed in range(*map(int, sys.argv[1:3]))]
        print(name, *map(tuple, tolls), total(tolls), flush=True)  # noqa: T201
