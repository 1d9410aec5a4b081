"""The judge of the mixed workload finds phantoms if nodes do not check ranges."""

import pytest

from kvstore.proof.judge.call import Feature
from kvstore.server.storage.apply.range_checks import RangeChecker
from tests.simulation.test_mixed import first_failure


def test_phantoms_are_found_if_nodes_skip_range_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RangeChecker, "first_failure", lambda *_: None)
    found = first_failure(monkeypatch, Feature.RANGE_TRANSACTION, Feature.PUT, Feature.DELETE)
    assert "range-transaction" in found or "after a scan gave" in found
