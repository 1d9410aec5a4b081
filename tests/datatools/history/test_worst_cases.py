"""What `history`, `get --at` and `undo` do where a simple answer would be wrong."""

import json
from dataclasses import replace

import pytest

from kvstore import ConditionFailed
from kvstore.client.lock_records import UNNAMED_MARK
from kvstore.datatools.archive.head import HEAD, read_head
from kvstore.datatools.archive.names import Cause, format_time
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.history import changes, present
from kvstore.datatools.history.selection import Selection
from kvstore.datatools.history.undo import CannotUndo, written_back
from kvstore.redis.core.layout import ValueType, pack_value
from tests.datatools.history.model import STEP_MS, STEP_S, Model


@pytest.fixture
def model(tmp_path, monkeypatch):
    """Two accounts, and a mistaken transfer that the next mark will have."""
    monkeypatch.setenv("KVSTORE_BACKUP", str(tmp_path))
    model = Model(tmp_path)
    model.put(b"a", b"10")
    model.put(b"b", b"10")
    model.base()
    model.put(b"a", b"5")
    model.put(b"b", b"15")
    return model


async def test_a_key_that_was_written_again_refuses_the_whole_undo_unless_it_is_skipped(model):
    at = model.mark()
    model.put(b"b", b"14")
    with pytest.raises(ConditionFailed):
        await model.undo(at)
    assert model.values() == {b"a": b"5", b"b": b"14"}
    assert await model.undo(at, skip_changed=True) == {"restored": 1, "changed_later": 1}
    assert model.values() == {b"a": b"10", b"b": b"14"}


async def test_a_write_while_the_user_reads_the_plan_is_kept(model):
    undo, plan = await model.plan(model.mark())
    model.put(b"b", b"14")
    with pytest.raises(ConditionFailed):
        await undo.commit(model, plan, skip_changed=False)
    assert model.values() == {b"a": b"5", b"b": b"14"}
    await undo.commit(model, plan, skip_changed=True)
    assert model.values() == {b"a": b"10", b"b": b"14"}


async def test_a_transfer_during_the_undo_is_a_conflict_even_if_it_yields_the_old_value(model):
    at = model.mark()
    undo, plan = await model.plan(at, at)
    model.put(b"a", b"10")
    model.put(b"c", b"-5")
    with pytest.raises(ConditionFailed):
        await undo.commit(model, plan, skip_changed=False)
    with pytest.raises(ConditionFailed):
        await model.undo(at)
    assert sum(map(int, model.values().values())) == 20


async def test_a_key_that_was_repaired_by_hand_is_pointed_out_and_is_no_conflict(model):
    at = model.mark()
    model.put(b"a", b"10")
    model.mark()
    _undo, plan = await model.plan(at, at)
    assert [step.mistake.key for step in written_back(plan)] == [b"a"]
    assert await model.undo(at, at) == {"restored": 1, "unchanged": 1}


async def test_a_good_write_of_the_same_mark_is_undone_and_one_of_the_next_stays(model):
    model.put(b"same", b"1")
    at = model.mark()
    model.put(b"next", b"1")
    model.mark()
    await model.undo(at, at)
    assert model.values() == {b"a": b"10", b"b": b"10", b"next": b"1"}


async def test_a_second_run_changes_nothing_and_an_undo_can_be_undone(model):
    at = model.mark()
    assert await model.undo(at) == {"restored": 2}
    assert await model.undo(at) == {"unchanged": 2}
    await model.undo(model.mark())
    assert model.values() == {b"a": b"5", b"b": b"15"}


async def test_ttls_keep_running_and_locks_and_registrations_are_left_alone(model):
    model.put(b"brief", b"1", 1.5 * STEP_S)
    model.put(b"long", b"1", 9 * STEP_S)
    model.put(b"lock", bytes(8) + UNNAMED_MARK, 9 * STEP_S)
    model.mark()
    for key in (b"brief", b"long", b"lock"):
        model.delete(key)
    model.put(b"worker", b"1", 9 * STEP_S)
    model.put(b"a", b"5", 9 * STEP_S)
    assert await model.undo(model.mark()) == {"restored": 2, "unchanged": 1, "left_to_expire": 1}
    assert model.data.keys() == {b"a", b"b", b"long", b"worker"}
    assert model.data[b"a"].expiry_ms == 0
    assert round((model.data[b"long"].expiry_ms - model.clock(b"long")) / STEP_MS) == 7


@pytest.mark.parametrize("cause", ["Redis collection", "one transaction"])
def test_what_no_transaction_can_undo_is_left_to_a_restore(model, command, monkeypatch, cause):
    if cause == "Redis collection":
        model.put(b"redis/0/jobs", pack_value(ValueType.LIST, b"root"))
    else:
        monkeypatch.setattr("kvstore.datatools.history.undo.LARGE_KEYS_MAX", 1)
    at = format_time(model.mark())
    refused = command("undo", "--all", "--since", at, "--until", at, "--yes")
    assert (refused.code, cause in refused.err, "restore --replace" in refused.err) == (
        5,
        True,
        True,
    )


@pytest.mark.parametrize(
    ("field", "reason"), [("cluster_id", "another cluster"), ("recovery_index", "recovered")]
)
async def test_a_cluster_with_another_history_is_refused(model, field, reason):
    setattr(model, field, 7)
    with pytest.raises(CannotUndo, match=reason):
        await model.undo(model.mark())


def test_an_undo_up_to_the_present_is_refused_if_the_backup_has_stopped(model, command):
    refused = command("undo", "a", "--since", format_time(model.mark()), "--yes")
    assert (refused.code, "the backup has stopped" in refused.err) == (2, True)


def test_only_the_second_mark_after_a_write_proves_that_the_backup_has_it(model, monkeypatch):
    def take_mark(_status):
        at = model.mark()
        head = replace(read_head(store)[0], owner="running", base="base", confirmed_ms=at)
        (model.folder / HEAD).write_bytes(head.encode())

    store = DirectoryStore(model.folder)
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
    assert listed.out.decode() == f"{deleted}\tdeleted\t-\t-\n{put}\tput\t3\t5\n{was}\twas\t1\t10\n"
    assert f"gap from {was} to {put}" in listed.err
    assert json.loads(command("history", "b", "--limit=1", "--output=json").out) == {
        "time": put,
        "kind": "put",
        "revision": 4,
        "key": "b",
        "value": "15",
    }
    table = command("history", "--all", "--summary", "--since", deleted, "--output=table")
    assert table.out.decode().split()[-5:] == [*deleted.split(), "0", "0", "1"]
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
