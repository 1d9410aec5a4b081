from __future__ import annotations

from collections.abc import Iterator

import pytest

from kvstore.cluster.levels import LEVEL
from tests.simulation.stage import Stage, a_stage


@pytest.fixture
def stage() -> Iterator[Stage]:
    with a_stage() as stage:
        yield stage


@pytest.fixture
def client_runs_needed_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes clients run the steps themselves, as below feature level 3, so that a test can hold
    back each step. A coordinating node runs the same code."""
    monkeypatch.setattr("kvstore.client.snapshot.coordinator.READ_ONLY_PREFIXES", LEVEL + 1)


@pytest.fixture
def client_runs_steps(client_runs_needed_steps: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also makes every node wait for OPEN, as it does beside transactions."""
    monkeypatch.setattr("kvstore.service.kv.snapshots._has_transactions", lambda _snapshot: True)
