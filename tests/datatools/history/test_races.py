"""An undo keeps a write that comes between its last read and its commit, or says that it cannot."""

import pytest

from kvstore import ChangeKind, HistoryGone, InvalidArgument, PermissionDenied
from kvstore.datatools.archive.names import Cause
from tests.datatools.history.model import STEP_MS, STEP_S, ModelStream

GOOD = {b"changed": b"good", b"deleted": b"good"}
RACES = {
    "put of a changed key": (b"changed", b"later"),
    "put of the bad value": (b"changed", b"bad"),
    "delete of a changed key": (b"changed", None),
    "put of a deleted key": (b"deleted", b"later"),
    "put of a created key": (b"created", b"later"),
}


@pytest.fixture
def mistake_ms(empty_model):
    for key, value in GOOD.items():
        empty_model.put(key, value)
    empty_model.base()
    empty_model.put(b"changed", b"bad")
    empty_model.put(b"created", b"bad")
    empty_model.delete(b"deleted")
    return empty_model.mark()


@pytest.mark.parametrize(("key", "value"), RACES.values(), ids=RACES)
@pytest.mark.parametrize("options", [[], ["--in-batches"]], ids=["at once", "in batches"])
def test_a_write_just_before_the_commit_stays(empty_model, undo, mistake_ms, key, value, options):
    model = empty_model
    model.before_commit = lambda: model.put(key, value) if value else model.delete(key)
    assert undo(mistake_ms, mistake_ms, "--skip-changed", *options).out.startswith(b"partly undone")
    expected = GOOD | {key: value}
    assert model.values() == {name: each for name, each in expected.items() if each}


@pytest.mark.parametrize("error", [HistoryGone, PermissionDenied])
@pytest.mark.parametrize("is_during_question", [False, True])
@pytest.mark.parametrize("options", [[], ["--skip-changed", "--in-batches"]])
def test_an_undo_that_cannot_see_the_later_writes_is_refused(
    empty_model, undo, answer, mistake_ms, monkeypatch, error, is_during_question, options
):
    async def refuse(_stream, _since):
        raise error("no events")

    def write_unseen():
        empty_model.put(b"deleted", b"again")
        empty_model.delete(b"deleted")
        monkeypatch.setattr(ModelStream, "start", refuse)

    empty_model.stop_backup()
    if is_during_question:
        answer("yes\n", write_unseen)
    else:
        write_unseen()
    finished = undo(mistake_ms, mistake_ms, *options, yes=not is_during_question)
    assert (finished.code, empty_model.commits, "--revive" in finished.err) == (6, 0, True)


def test_an_undo_that_has_seen_all_later_writes_needs_no_consent(undo, mistake_ms):
    finished = undo(mistake_ms, mistake_ms)
    assert (finished.code, "--revive" in finished.err) == (0, False)


def test_a_key_that_was_put_and_deleted_after_a_gap_stays_deleted(empty_model, undo, mistake_ms):
    empty_model.mark(Cause.HISTORY)
    empty_model.base()
    empty_model.put(b"deleted", b"again")
    empty_model.delete(b"deleted")
    empty_model.mark()
    assert (undo(mistake_ms, mistake_ms).code, empty_model.commits) == (6, 0)


@pytest.mark.parametrize("damage", ["missing", "zeroed"])
def test_later_writes_in_a_lost_increment_are_not_passed_over_in_silence(
    empty_model, undo, mistake_ms, damage
):
    empty_model.put(b"deleted", b"again")
    empty_model.delete(b"deleted")
    empty_model.mark()
    lost = empty_model.files[empty_model.number]
    for _ in range(2):
        empty_model.mark()
    if damage == "missing":
        lost.unlink()
    else:
        lost.write_bytes(bytes(lost.stat().st_size))
    assert ("--revive" in undo(mistake_ms, mistake_ms).err, empty_model.commits) == (True, 0)


@pytest.mark.parametrize("is_in_backup", [False, True])
def test_neither_an_expiry_nor_a_repeated_row_is_a_later_write(empty_model, undo, is_in_backup):
    model = empty_model
    model.put(b"key", b"good")
    model.base()
    model.put(b"key", b"bad", ttl=2.5 * STEP_S)
    at = model.mark()
    model.dirty.add(b"key")  # an increment may repeat a key that has not changed
    model.mark()
    if is_in_backup:
        model.mark()
    else:
        model.stop_backup()
        model.time_ms += STEP_MS
        model._write(ChangeKind.EXPIRY, b"key")
    assert (undo(at, at).code, model.values()) == (0, {b"key": b"good"})


def test_an_undo_that_the_cluster_refuses_as_too_large_is_not_called_done(
    empty_model, undo, mistake_ms
):
    def refuse():
        raise InvalidArgument("the transaction is too large")

    empty_model.before_commit = refuse
    finished = undo(mistake_ms, mistake_ms)
    assert (finished.code, empty_model.commits) == (5, 0)
    assert "too large" in finished.err
    assert "--replace" in finished.err
