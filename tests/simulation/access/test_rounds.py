"""Permissions hold while tokens are revoked and roles shrink beside faults.

`make chaos-access` runs all seeds. To replay a failure, run its test with `-m ''`.
"""

from collections.abc import Callable

import pytest

from kvstore.proof.judge.finding import Violation
from kvstore.security.login import forwarding_login
from kvstore.server.node.restarted_meta import RestartedMeta
from kvstore.server.replica.space import Space, SpaceMonitor
from kvstore.server.service.admin import meta_calls
from kvstore.server.service.auth import user_clients
from tests.simulation.access.rounds import run_round

SEEDS_IN_CI = 8
SEEDS = [pytest.param(n, marks=[pytest.mark.chaos] * (n >= SEEDS_IN_CI)) for n in range(200)]
SEARCHED_SEEDS = 30


@pytest.mark.parametrize("seed", SEEDS)
def test_a_call_succeeds_only_with_its_right_or_by_an_exception_of_the_manual(seed: int) -> None:
    verdicts = run_round(seed)
    assert verdicts["served"] + verdicts["refused"] > 20


def full_nodes_miss_changes_and_forward_no_token(patch: pytest.MonkeyPatch) -> None:
    has_space = property(lambda monitor: monitor.space is not Space.NONE)
    patch.setattr(SpaceMonitor, "accepts_meta_entries", has_space)
    for module in (meta_calls, user_clients):
        patch.setattr(module, "forwarding_login", lambda user, _id: forwarding_login(user))


def a_crashed_node_knows_only_what_it_had_flushed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RestartedMeta, "access", property(lambda meta: meta._host.meta.access))


@pytest.mark.parametrize(
    ("plant", "fault"),
    [
        (full_nodes_miss_changes_and_forward_no_token, "full disk"),
        (a_crashed_node_knows_only_what_it_had_flushed, "power cut"),
    ],
)
def test_the_judge_finds_a_revoked_token_that_is_served(
    plant: Callable[[pytest.MonkeyPatch], None], fault: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    for seed in range(1, SEARCHED_SEEDS):
        try:
            run_round(seed, (fault,))
        except Violation as violation:
            if "after its token lost the right" in str(violation):
                return
    raise AssertionError("nothing was found")
