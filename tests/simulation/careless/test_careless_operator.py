"""An operator edits flags and mixes up volumes, at a minority of the nodes at a time."""

from itertools import combinations
from random import Random

import pytest

from tests.simulation.careless import mistakes
from tests.simulation.careless.site import a_site

ROUNDS = 3
SEEDS = [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 4)) for seed in range(204)]


def make_mistakes_and_undo_them(site, random):
    size = len(site.machines)
    victims = random.sample(site.machines, random.randint(1, max(1, (size - 1) // 2)))
    right = {}
    for machine in victims:
        random.choice((site.stop, type(machine).kill, type(machine).crash))(machine)
        settings, volume = machine.settings, (machine.files, machine.engine)
        if size >= 3 and machine is victims[0] and random.random() < 0.5:
            random.choice(mistakes.OF_DIRECTORIES)(site, machine, random)
        right[machine] = settings, volume if machine.files is not volume[0] else None
        for mistake in random.sample(mistakes.OF_FLAGS, random.randint(0, 2)):
            mistake(site, machine, random)
    # Operators edit flags in an outage, to bring back at least one node.
    down = [each for each in site.machines if each not in victims] * (random.random() < 0.3)
    for machine in down:
        machine.kill()
    site.log.clear()
    site.start(*victims)
    site.wait(random.uniform(5.0, 9.0))
    has_reason = any(line["log_level"] != "info" for line in site.log)
    for machine, (settings, volume) in right.items():
        assert machine.running or machine.process.advice or has_reason
        site.stop(machine)
        machine.settings = settings
        if volume:
            machine.files, machine.engine = volume
    for machine in down:
        machine.start()
    site.wait(4.0 if down else 0.0)
    site.start(*victims)


@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost_and_the_cluster_heals_once_a_mistake_is_undone(seed):
    random = Random(seed)
    settings = {"auto_join": random.random() < 0.4, "partitions": random.choice((1, 2, 4))}
    with a_site(seed, random.choice((1, 2, 3, 3, 3, 4, 5, 5)), **settings) as site:
        site.start()
        site.start_clients()
        site.until(lambda: site.keys and site.users)
        for _ in range(ROUNDS):
            if len(site.machines) < 5 and random.random() < 0.15:
                mistakes.grow_by_list(site, random.randint(len(site.machines) + 1, 5))
            else:
                make_mistakes_and_undo_them(site, random)
            site.heal()
            site.assert_nothing_is_lost()


@pytest.mark.parametrize(("before", "after"), [*combinations(range(1, 6), 2)])
def test_growing_by_a_longer_list_leaves_one_cluster_with_all_data(before, after):
    with a_site(nodes=before, partitions=2) as site:
        site.start()
        site.start_clients()
        site.until(lambda: site.keys)
        mistakes.grow_by_list(site, after)
        site.heal()
        site.assert_nothing_is_lost()
