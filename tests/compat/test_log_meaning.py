"""A log entry keeps its meaning: 0.2.0 and the current code reach byte-identical states."""

from __future__ import annotations

import json
import lzma
from pathlib import Path

from tests.compat.replay_logs import digests

RECORDED = Path(__file__).parent / "6831d8e8" / "logs.json.xz"


def test_replaying_logs_matches_0_2_0_and_continues_where_that_release_crashes():
    recorded = json.loads(lzma.decompress(RECORDED.read_bytes()))
    assert {each["stops_with"] for each in recorded} == {None, "InvariantViolation", "error"}
    for each in recorded:
        found = list(digests(each["log"]))
        assert found[: len(each["digests"])] == each["digests"]
        assert len(found) == len(each["log"])
