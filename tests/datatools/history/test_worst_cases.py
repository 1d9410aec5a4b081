"""What `history` and `get --at` do where a simple answer would be wrong."""

import json
from dataclasses import replace

import pytest

from kvstore.datatools.archive.head import HEAD, read_head
from kvstore.datatools.archive.names import Cause, format_time
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.history import changes, present
from kvstore.datatools.history.selection import Selection
from tests.datatools.history.model import STEP_MS


def test_history_warns_if_the_backup_has_stopped_or_is_of_another_cluster(model, command):
    assert "warning" not in command("history", "a").err
    model.stop_backup()
    assert "warning: the backup has stopped" in command("history", "a").err
    model.cluster_id = "c2"
    assert "backup of another cluster" in command("history", "a", "--endpoints=model:1").err


def test_history_lists_what_differs_across_a_gap(model, command):
    model.delete(b"a")
    model.mark(Cause.HISTORY)
    model.base()
    rows = map(json.loads, command("history", "--all", "--output=json").out.splitlines())
    assert [(row["kind"], row["key"], row["value"]) for row in rows] == [
        ("deleted", "a", None),
        ("put", "b", "15"),
        ("was", "a", "10"),
        ("was", "b", "10"),
    ]


def test_the_newest_value_is_shown_although_its_increment_is_missing(model, command):
    model.mark()
    model.base()
    model.files[3].unlink()
    assert command("history", "a", "--limit=1").out.endswith(b"\t5\n")


def test_only_the_second_mark_after_a_write_proves_that_the_backup_has_it(model, monkeypatch):
    def take_mark(_status):
        at = model.mark()
        head = replace(read_head(store)[0], owner="running", base=base, confirmed_ms=at)
        (model.folder / HEAD).write_bytes(head.encode())

    store, base = DirectoryStore(model.folder), model.past().timeline.bases[0].name
    monkeypatch.setattr(present, "_POLL_S", 0)
    take_mark("")
    assert present.wait_for_present(store, 3 * STEP_MS + 1, None, 60, take_mark)
    assert model.number == 5
    monkeypatch.setattr(present, "LEASE_S", 0)
    assert not present.wait_for_present(store, 6 * STEP_MS, None, 60, print), "it was killed"


@pytest.mark.parametrize(
    ("step", "reason"), [(1, "it begins"), (2.5, "did not run"), (4, "it ends")]
)
def test_a_time_that_is_not_covered_is_refused(model, command, step, reason):
    model.mark(Cause.STALL)
    refused = command("get", "absent", "--at", format_time(int(step * STEP_MS)))
    assert (refused.code, reason in refused.err) == (2, True)


def test_history_has_three_outputs_and_its_times_work_with_get(model, command):
    model.mark(Cause.STALL)
    model.delete(b"a")
    model.mark()
    was, put, deleted = (format_time(step * STEP_MS) for step in (2, 3, 4))
    listed = command("history", "a")
    assert (
        listed.out.decode()
        == f"{deleted}\tdeleted\t-\t-\n{put}\tput\t1003\t5\n{was}\twas\t1001\t10\n"
    )
    assert f"gap from {was} to {put}" in listed.err
    assert json.loads(command("history", "b", "--limit=1", "--output=json").out) == {
        "time": put,
        "kind": "put",
        "revision": 1004,
        "key": "b",
        "value": "15",
    }
    table = command("history", "--all", "--summary", "--since", deleted, "--output=table")
    assert table.out.decode().split()[-6:] == [*deleted.split(), "0", "0", "1", "0"]
    assert [command("get", "a", "--at", at).out for at in (was, put)] == [b"10", b"5"]
    assert command("get", "a", "--at", deleted).code == command("history", "c").code == 1


def test_the_last_change_of_a_key_appears_before_the_base_is_reached(model, monkeypatch):
    monkeypatch.setattr(changes, "LOOKAHEAD_FILES", 3)
    for _ in range(20):
        model.mark()
    model.put(b"a", b"new")
    model.mark()
    past, read = model.past(), []
    past.advance = read.append
    assert next(changes.list_versions(past, Selection.of_keys([b"a"]), None)).record.value == b"new"
    assert len(read) == 4


@pytest.mark.parametrize("words", ["history a", "get a --at 1m", "undo a --since 1m"])
def test_without_a_backup_the_commands_say_how_to_start_one(command, monkeypatch, tmp_path, words):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    refused = command(*words.split())
    assert (refused.code, "kvstore local up --backup" in refused.err) == (2, True)
