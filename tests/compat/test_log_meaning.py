"""A log entry keeps its meaning: each release and the current code reach byte-identical states."""

from __future__ import annotations

import json
import lzma

from tests.compat.released import V0_2, Release, for_releases_since
from tests.compat.replay_logs import digests


@for_releases_since(V0_2)
def test_replaying_logs_matches_a_release_and_continues_where_that_release_crashes(
    release: Release,
):
    stops_with = {None, "InvariantViolation", "error"} if release is V0_2 else {None}
    recorded = json.loads(lzma.decompress((release.folder / "logs.json.xz").read_bytes()))
    assert {each["stops_with"] for each in recorded} == stops_with
    for each in recorded:
        found = list(digests(each["log"]))
        assert found[: len(each["digests"])] == each["digests"]
        assert len(found) == len(each["log"])
