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
def client_runs_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes clients run the steps themselves, as below feature level 3, so that a test can hold
    back each step. A coordinating node runs the same code."""
    monkeypatch.setattr("kvstore.client.snapshot.coordinator.READ_ONLY_PREFIXES", LEVEL + 1)
