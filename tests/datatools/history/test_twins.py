"""Judges `kvstore undo` by its result, and knows none of its rules.

The same seeded work runs in two clusters. Only one gets a mistake, and its undo.
"""

import re
from collections import Counter
from random import Random

import pytest

from kvstore.datatools.archive.names import Cause
from tests.datatools.history.model import STEP_MS, STEP_S, Model

KEYS = [b"k%d" % number for number in range(8)]
SEEDS = [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 60)) for seed in range(500)]
TTLS_S = [None, None, None, 1.5 * STEP_S, 4.5 * STEP_S, 99.5 * STEP_S]


def write(random, clusters, count):
    """Writes few distinct values, so that keys often return to an earlier one."""
    for key in random.choices(KEYS, k=count):
        value, ttl = random.choice([b"x", b"y"]), random.choice(TTLS_S)
        action = random.choice(["put", "put", "same value", "delete", "put and delete"])
        seen = clusters[0].data.get(key)
        # A backup cannot tell an expiry from a delete between the same two marks.
        is_ending = seen and 0 < seen.expiry_ms <= clusters[0].clock(key) + STEP_MS
        for cluster in clusters:
            if action != "delete" or not seen:  # deleting an absent key would leave no trace
                cluster.put(key, seen.value if seen and action == "same value" else value, ttl)
            if "delete" in action and not is_ending:
                cluster.delete(key)


def work(random, clusters, writers, marks, writes):
    """Lets time pass in all `clusters`, while only the `writers` get writes."""
    for _ in range(marks):
        write(random, writers, random.choice(writes))
        cause = random.choice([Cause.STALL, *[None] * 5])
        for cluster in clusters:
            cluster.mark(cause)


def contents(cluster):
    """The keys with their values and expiry times, without the real time that the test takes."""
    return {
        (key, record.value, round(4 * record.expiry_ms / STEP_MS))
        for key, record in cluster.data.items()
    }


def keys_named(messages, words):
    lines = [line for line in messages.splitlines() if re.search(words, line)]
    return {key for key in KEYS if any(key.decode() in line for line in lines)}


@pytest.mark.parametrize("seed", SEEDS)
def test_an_undo_yields_the_state_without_the_mistake_or_names_what_differs(
    seed, empty_model, undo, answer, tmp_path
):
    random = Random(seed)
    both = hurt, spared = empty_model, Model(tmp_path / "spared")
    for cluster in both:
        cluster.base()
    work(random, both, both, marks=2, writes=[6])
    since_ms = hurt.number * STEP_MS + 1
    work(random, both, [hurt], marks=random.randint(1, 2), writes=[1, 2, 4])
    if random.random() < 0.2:  # the mistake goes on in a gap that needs a new base
        write(random, [hurt], 2)
        for cluster in both:
            cluster.mark(Cause.HISTORY)
            cluster.base()
    until_ms = hurt.number * STEP_MS
    work(random, both, both, marks=random.randrange(4), writes=[0, 0, 1, 2])
    answer("yes\n", meanwhile=lambda: write(random, both, random.randrange(2)))
    if random.random() < 0.3:
        key = random.choice(KEYS)
        hurt.before_commit = lambda: [cluster.put(key, b"raced") for cluster in both]
    options = [each for each in ("--skip-changed", "--delete-expiring") if random.random() < 0.4]

    done = undo(since_ms, until_ms, *options, yes=False)

    differing = {key for key, *_ in contents(hurt) ^ contents(spared)}
    if done.code:
        assert (done.code, hurt.commits, "--skip-changed" in options) == (6, 0, False), done.err
    elif done.out.startswith(b"partly undone"):
        assert differing <= keys_named(done.err, "left|skipping"), done.err
    else:
        renewed = keys_named(done.err, "left with the longer TTL")
        assert differing <= renewed, done.err


@pytest.mark.parametrize("seed", SEEDS)
def test_an_undo_takes_back_whole_transfers_or_nothing(seed, empty_model, undo, answer):
    def transfer(count, *, is_good=True):
        for _ in range(count):
            for account, amount in zip(random.sample(KEYS, 2), (-10, 10), strict=True):
                without_mistake[account] += amount * is_good
                balance = int(bank.values().get(account, 0)) + amount
                bank.put(account, b"%d" % balance) if balance else bank.delete(account)

    def balances():
        return Counter({account: int(value) for account, value in bank.values().items()})

    random, bank, without_mistake = Random(seed), empty_model, Counter()
    transfer(8)
    bank.base()
    before = balances()
    transfer(random.randint(1, 2), is_good=False)
    at, after = bank.mark(), balances()
    transfer(random.randrange(3))
    answer("yes\n", meanwhile=lambda: transfer(random.randrange(2)))
    bank.before_commit = lambda: transfer(random.randrange(2))

    done = undo(at, at, yes=False)

    assert (done.code in (0, 6), balances().total()) == (True, 0), done.err
    if bank.commits:
        assert balances() == without_mistake
    elif done.code == 0:  # later transfers have reversed the mistake
        assert all(balances()[each] == before[each] for each in KEYS if before[each] != after[each])
