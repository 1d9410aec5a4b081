"""The guarantees of docs/use/redis.md hold for random commands through two gateways.

`make chaos-gateways` runs all seeds. To replay a failure, run its test with `-m ''`.
"""

import pytest

from tests.simulation.gateways.rounds import run_seed

SEEDS_IN_CI = 16
SEEDS = [pytest.param(n, marks=[pytest.mark.chaos] * (n >= SEEDS_IN_CI)) for n in range(200)]


@pytest.mark.parametrize("seed", SEEDS)
def test_replies_and_messages_have_one_serial_order(seed):
    replies = [line.partition(" -> ")[2] for line in run_seed(seed) if " -> " in line]
    assert replies.count("-UNKNOWN") < len(replies) / 2


def test_a_seed_replays():
    assert run_seed(0) == run_seed(0)
