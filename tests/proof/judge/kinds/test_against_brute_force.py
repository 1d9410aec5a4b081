"""The fast checkers of sets, counters and banks, compared with a search through all orders."""

from collections.abc import Callable, Iterator
from functools import partial
from random import Random

import pytest

from kvstore.proof.judge.counters import judge_counter
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.sets import judge_set
from tests.proof.judge.brute_force import is_linearizable
from tests.proof.judge.kinds.test_counters import counter
from tests.proof.judge.kinds.test_sets import operations

SEEDS = 3000


def draw_times(random: Random, spread: int) -> Iterator[tuple[str, bool]]:
    """Yields the times of a few operations, and whether each is a write."""
    for moment in range(20, 20 + 2 * random.randint(3, 8), 2):
        is_write = random.random() < 0.5
        end = "?" if is_write and random.random() < 0.5 else moment + random.randint(0, spread)
        yield f"{moment - random.randint(0, spread)}-{end}", is_write


def draw_set(random: Random, spread: int) -> History:
    choices = {True: ("add a", "add a", "remove a"), False: ("members", "members a")}
    times = draw_times(random, spread)
    return operations(*(f"{at} {random.choice(choices[is_write])}" for at, is_write in times))


def draw_counter(amounts: tuple[int, ...], random: Random, spread: int) -> History:
    """Each read sees its own choice of the earlier writes, and most of the acknowledged ones."""
    rows, writes = [], []
    for at, is_write in draw_times(random, spread):
        seen = sum(amount for amount, chance in writes if random.random() < chance)
        if is_write:
            writes.append((amount := random.choice(amounts), 0.5 if "?" in at else 0.95))
            has_total = "?" not in at and random.random() < 0.5
            rows.append(f"{at} {amount}" + f"={seen + amount}" * has_total)
        else:
            rows.append(f"{at} ={seen or ''}")
    return counter(*rows)


@pytest.mark.parametrize(
    ("draw", "check", "spread", "share_found"),
    [
        pytest.param(draw_set, judge_set, 0, 1.0, id="sequential set"),
        pytest.param(draw_set, judge_set, 4, 0.98, id="set"),
        pytest.param(partial(draw_counter, (-2, 1, 5)), judge_counter, 0, 1.0, id="sequential"),
        pytest.param(partial(draw_counter, (1,)), judge_counter, 4, 0.95, id="ones"),
        pytest.param(partial(draw_counter, (1, 2, 3)), judge_counter, 4, 0.65, id="increments"),
        pytest.param(partial(draw_counter, (-2, 0, 1, 3)), judge_counter, 4, 0.5, id="any amounts"),
    ],
)
def test_a_checker_raises_no_false_alarm_and_finds_its_share_of_violations(
    draw: Callable, check: Callable, spread: int, share_found: float
) -> None:
    found = []
    for seed in range(SEEDS):
        history = draw(Random(seed), spread).operations
        if is_linearizable(history):
            assert check(history) == [], seed
        else:
            found.append(bool(check(history)))
    assert 100 < len(found) < SEEDS - 100
    assert sum(found) >= share_found * len(found)


@pytest.mark.parametrize(("last", "violations"), [((b"9", b"11"), False), ((b"10", b"10"), True)])
def test_a_transfer_that_was_read_must_not_vanish(
    last: tuple[bytes, ...], violations: bool
) -> None:
    transfer = Operation(1, OpKind.TRANSFER, b"bank", 0, OpOutcome.UNKNOWN, input=b"1 from 0 to 1")
    reads = [
        Operation(2, OpKind.BALANCES, b"bank", at, OpOutcome.OK, at + 1, outputs=balances)
        for at, balances in ((2, (b"9", b"11")), (4, last))
    ]
    assert bool(judge(History([transfer, *reads])).violations) == violations
