"""A log entry keeps its meaning: each release and the current code reach byte-identical states."""

from __future__ import annotations

import json
import lzma

from kvstore.server.storage.apply.stored_records import StoredRecords
from tests.compat.large_log import KEYS
from tests.compat.released import RELEASES, V0_2, Release, for_releases_since
from tests.compat.replay_logs import digests


def logs_of(release: Release):
    return json.loads(lzma.decompress((release.folder / "logs.json.xz").read_bytes()))


@for_releases_since(V0_2)
def test_replaying_logs_matches_a_release_and_continues_where_that_release_crashes(
    release: Release,
):
    stops_with = {None, "InvariantViolation", "error"} if release is V0_2 else {None}
    recorded = logs_of(release)
    assert {each["stops_with"] for each in recorded} == stops_with
    for each in recorded:
        found = list(digests(each["log"]))
        assert found[: len(each["digests"])] == each["digests"]
        assert len(found) == len(each["log"])


def test_the_last_recorded_log_reaches_the_truncation_of_large_records(monkeypatch):
    truncated, keep = set(), StoredRecords._keep

    def spy(records, key, record):
        if (kept := keep(records, key, record)) is not record:
            truncated.add(key)
        return kept

    monkeypatch.setattr(StoredRecords, "_keep", spy)
    list(digests(logs_of(RELEASES[-1])[-1]["log"]))
    assert truncated == set(KEYS)
