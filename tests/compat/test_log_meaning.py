"""A log entry keeps its meaning: replicas of 0.2.0 and of today reach the same bytes."""

from __future__ import annotations

import json
import lzma
from pathlib import Path

from tests.compat.replay_logs import digests

RECORDED = Path(__file__).parent / "6831d8e8" / "logs.json.xz"


def test_logs_give_the_bytes_of_0_2_0_and_go_on_where_that_release_stops():
    recorded = json.loads(lzma.decompress(RECORDED.read_bytes()))
    assert {each["stops_with"] for each in recorded} == {None, "InvariantViolation", "error"}
    for each in recorded:
        found = list(digests(each["log"]))
        assert found[: len(each["digests"])] == each["digests"]
        assert len(found) == len(each["log"])
