"""An undo keeps a write that comes between its last read and its commit, or says that it cannot."""

import pytest

from kvstore import HistoryGone, InvalidArgument, PermissionDenied
from tests.datatools.history.model import ModelStream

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
def test_an_undo_that_cannot_see_the_later_writes_says_so(
    empty_model, undo, answer, mistake_ms, monkeypatch, error, is_during_question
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
    finished = undo(mistake_ms, mistake_ms, yes=not is_during_question)
    assert finished.err.count("a key that was put and deleted again") == 1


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
