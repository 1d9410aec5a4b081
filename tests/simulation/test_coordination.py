"""Simulated elections and registrations outlast faults, and planted bugs in them are found."""

import pytest

from kvstore.client.lock import campaign
from kvstore.client.lock.lock import Lock
from kvstore.client.lock.registration import Registration
from kvstore.codec.locks import Fence
from kvstore.proof.simulation.campaign import Task, run_task
from tests.simulation.seeds import run_without_failure


def fences_are_never_too_old(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Lock, "fence", property(lambda lock: Fence(lock.name, 1 << 60)))


def registrations_are_only_renewed(patch: pytest.MonkeyPatch) -> None:
    async def touch(registration: Registration, _timeout_s: float) -> None:
        await registration._client.touch(registration.key, registration._ttl_s)

    patch.setattr(Registration, "_renew", touch)


def campaigns_have_one_term(patch: pytest.MonkeyPatch) -> None:
    async def terms(candidate: campaign.Candidate):
        yield await candidate.next_term()
        await candidate.resign()

    patch.setattr(campaign.Candidate, "terms", terms)


def test_elections_and_registrations_violate_no_invariant() -> None:
    assert run_without_failure(Task(0, "coordination")).operations["ok"] > 0


@pytest.mark.parametrize(
    ("plant", "invariant"),
    [
        (fences_are_never_too_old, "what clients saw"),
        (registrations_are_only_renewed, "coordination recovers"),
        (campaigns_have_one_term, "coordination recovers"),
    ],
)
def test_a_planted_bug_is_found(plant, invariant: str, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    failures = (run_task(Task(seed, "coordination")).failure for seed in range(50))
    assert next(filter(None, failures)).invariant == invariant
