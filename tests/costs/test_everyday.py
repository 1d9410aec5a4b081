"""Everyday calls stay as cheap as they are. After a gain, record the counts (everyday.py)."""

import json

import pytest

from tests.costs.everyday import CASES, EXPECTED, SETUPS, a_meter


@pytest.mark.parametrize("setup", SETUPS)
def test_no_call_needs_more_requests_messages_commits_or_lines(setup):
    expected = json.loads(EXPECTED.read_text())
    with a_meter(setup) as meter:
        for case in CASES:
            totals, _ = meter.cost_of(case)
            for name, count in expected[f"{case}, {setup}"].items():
                assert totals[name] <= 1.1 * count + 0.5, (case, name)
