"""A log entry keeps its meaning: each release and the current code reach byte-identical states."""

import json
import lzma

from kvstore.codec.change import Action, action_of
from kvstore.codec.command import OperationKind, decode_command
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


def test_the_last_recorded_logs_have_bounded_increments_and_drop_extras():
    log = [entry for each in logs_of(RELEASES[-1]) for entry in each["log"]]
    commands = [decode_command(bytes.fromhex(entry)) for entry in log]
    found = [pair for each in commands for pair in zip(each.kinds, each.arguments, strict=True)]
    assert OperationKind.DROP_EXTRAS in {kind for kind, _ in found}
    actions = {action_of(argument) for kind, argument in found if kind == OperationKind.CHANGE}
    assert actions >= {Action.INCREMENT, Action.BOUNDED_INCREMENT}


def test_the_last_recorded_log_reaches_the_truncation_of_large_records(monkeypatch):
    truncated, keep = set(), StoredRecords._keep

    def spy(records, key, record):
        if (kept := keep(records, key, record)) is not record:
            truncated.add(key)
        return kept

    monkeypatch.setattr(StoredRecords, "_keep", spy)
    list(digests(logs_of(RELEASES[-1])[-1]["log"]))
    assert truncated == set(KEYS)
