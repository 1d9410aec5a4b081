"""The request rate of simulated clients."""

from dataclasses import replace

from kvstore.proof.simulation.checkers import all_checkers
from kvstore.proof.simulation.config import FaultProfile, RunConfig, draw_config
from kvstore.proof.simulation.faults import PROFILES
from kvstore.proof.simulation.run import run_seed
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.proof.simulation.runtime.trace import RunTrace

SEEDS = 300


def draw_configs(profile: FaultProfile) -> list[RunConfig]:
    kernels = [Kernel(seed, RunTrace()) for seed in range(SEEDS)]
    return [draw_config(each.random("shape"), each.random("busy"), profile) for each in kernels]


def operations_per_s(config: RunConfig) -> float:
    return config.load.clients * config.load.workers / config.load.think_s_mean


def test_busy_clients_send_60_to_250_requests_a_second_to_one_or_two_partitions() -> None:
    for config in draw_configs(PROFILES["busy"]):
        assert 60 <= operations_per_s(config) <= 250
        assert config.any_settings.partitions <= 2


def test_only_the_busy_profile_and_some_seeds_of_everything_have_busy_clients() -> None:
    share = {
        name: sum(operations_per_s(config) >= 60 for config in draw_configs(profile)) / SEEDS
        for name, profile in PROFILES.items()
    }
    assert share.pop("busy") == 1.0
    assert 0.1 < share.pop("everything") < 0.3
    assert set(share.values()) == {0.0}


def test_busy_clients_complete_over_30_operations_a_second() -> None:
    profile = replace(PROFILES["calm"], busy_share=1.0)
    report = run_seed(16, profile, all_checkers)
    assert report.failure is None
    assert report.operations["ok"] / report.virtual_s > 30, "the idle end counts too"
