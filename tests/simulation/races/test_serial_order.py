"""The search for a serial order agrees with trying all orders."""

from collections import Counter
from itertools import combinations, permutations
from math import inf
from random import Random

from kvstore.proof.judge.finding import Violation
from tests.simulation.races.serial_order import Step, check_serial_order, sees


def random_steps(random):
    def some(share):
        return {key: random.choice((None, 1, 2)) for key in "ab" if random.random() < share}

    steps = []
    for _ in range(4):
        start_s, took_s = random.randrange(5), random.choice((0, 1, 4, inf))
        after = random.choice([None, None, *[each for each in steps if each.end_s < inf]])
        steps.append(Step("", start_s, start_s + took_s, sees(some(0.2), some(0.5)), after))
    return steps


def is_valid(order, steps):
    if any(each.end_s < inf and each not in order for each in steps):
        return False
    if any(b.end_s < a.start_s or a.after is b for a, b in combinations(order, 2)):
        return False
    state = {}
    for step in order:
        if (writes := step.effect(state)) is None:
            return False
        state |= writes
    return True


def is_accepted(steps):
    try:
        check_serial_order(steps)
    except Violation:
        return False
    return True


def test_a_history_is_accepted_if_and_only_if_some_order_is_valid():
    verdicts = Counter()
    for seed in range(500):
        steps = random_steps(Random(seed))
        orders = (order for size in range(5) for order in permutations(steps, size))
        expected = any(is_valid(order, steps) for order in orders)
        assert is_accepted(steps) == expected, seed
        verdicts[expected] += 1
    assert min(verdicts[True], verdicts[False]) > 100
