"""A log entry keeps its meaning: each release and the current code reach byte-identical states."""

from __future__ import annotations

import json
import lzma

import pytest

from tests.compat.released import V0_2, V0_3, V0_4, V0_5, Release
from tests.compat.replay_logs import digests


@pytest.mark.parametrize(
    ("release", "stops_with"),
    [(V0_2, {None, "InvariantViolation", "error"}), (V0_3, {None}), (V0_4, {None}), (V0_5, {None})],
    ids=[V0_2.version, V0_3.version, V0_4.version, V0_5.version],
)
def test_replaying_logs_matches_a_release_and_continues_where_that_release_crashes(
    release: Release, stops_with: set[str | None]
):
    recorded = json.loads(lzma.decompress((release.folder / "logs.json.xz").read_bytes()))
    assert {each["stops_with"] for each in recorded} == stops_with
    for each in recorded:
        found = list(digests(each["log"]))
        assert found[: len(each["digests"])] == each["digests"]
        assert len(found) == len(each["log"])
