"""`undo --in-batches` finishes beside writers, keeps their writes, and can be resumed."""

import re
import shlex

import pytest

from kvstore.datatools.history import undo as undo_module
from kvstore.errors import PermissionDenied, Unavailable

KEYS = [b"%02d" % number for number in range(30)]
IN_BATCHES = "--skip-changed", "--in-batches"


@pytest.fixture
def mistake_ms(empty_model, monkeypatch):
    """The time of a job that has damaged three batches of keys, and deleted a third of them."""
    monkeypatch.setattr(undo_module, "_KEYS_AT_ONCE", 10)
    for key in KEYS:
        empty_model.put(key, b"good")
    empty_model.base()
    for key in KEYS:
        empty_model.put(key, b"bad") if int(key) % 3 else empty_model.delete(key)
    return empty_model.mark()


def before_each_commit(model, action):
    def race():
        model.before_commit = race
        action()

    model.before_commit = race


def test_the_advice_of_a_starved_undo_finishes_and_loses_no_write(empty_model, undo, mistake_ms):
    def write_another_key():
        if len(written) < 13:
            written.append(key := KEYS[len(written)])
            model.put(key, b"later")

    model, written = empty_model, []
    before_each_commit(model, write_another_key)
    starved = undo(mistake_ms, mistake_ms, "--skip-changed")
    assert (starved.code, model.commits) == (6, 0)
    assert " ".join(IN_BATCHES) in starved.err
    done = undo(mistake_ms, mistake_ms, *IN_BATCHES)
    assert done.out == b"partly undone: 17 restored, 13 changed later\n"
    assert "readers will see a half-undone state" in done.err
    assert model.values() == dict.fromkeys(KEYS, b"good") | dict.fromkeys(written, b"later")


def test_a_key_that_is_put_and_deleted_between_batches_stays_deleted(empty_model, undo, mistake_ms):
    empty_model.before_commit = lambda: (empty_model.put(b"27", b"1"), empty_model.delete(b"27"))
    assert undo(mistake_ms, mistake_ms, *IN_BATCHES).code == 0
    assert empty_model.values().keys() == set(KEYS) - {b"27"}


@pytest.mark.parametrize(
    ("problem", "code"), [(KeyboardInterrupt, 130), (Unavailable, 4), (PermissionDenied, 4)]
)
def test_an_interrupted_run_says_how_far_it_came_and_how_to_finish(
    empty_model, undo, mistake_ms, problem, code
):
    def fail_second_batch():
        if model.commits:
            raise problem("stopped")

    model = empty_model
    before_each_commit(model, fail_second_batch)
    first = undo(mistake_ms, mistake_ms, *IN_BATCHES)
    assert (first.code, "at least 10 of 30 keys are back" in first.err) == (code, True)
    ((since, until),) = re.findall("with --since '(.*)' --until '(.*)'", first.err)
    model.before_commit = None
    model.put(b"15", b"later")
    second = undo(None, None, f"--since={since}", f"--until={until}", *IN_BATCHES)
    assert second.out == b"partly undone: 19 restored, 10 unchanged, 1 changed later\n"
    assert model.values() == dict.fromkeys(KEYS, b"good") | {b"15": b"later"}


def test_large_values_make_small_batches(empty_model, undo, mistake_ms, monkeypatch):
    monkeypatch.setattr(undo_module, "_BATCH_BYTES_MAX", 2 * len("good"))
    assert undo(mistake_ms, mistake_ms, *IN_BATCHES).out == b"undone: 30 restored\n"
    assert empty_model.commits == 15


@pytest.mark.parametrize("until", [[], ["--until=now"], ["--until=0s ago"]])
def test_batches_need_an_end_that_stays_the_same_in_a_second_run(
    empty_model, command, undo, mistake_ms, until
):
    refused = undo(mistake_ms, None, *until, *IN_BATCHES)
    assert (refused.code, empty_model.commits) == (2, 0)
    suggested = shlex.split(refused.err.rpartition(": kvstore ")[2])
    assert command(*suggested).out == b"undone: 30 restored\n"
    empty_model.put(b"15", b"later")
    empty_model.mark()
    assert (command(*suggested).code, empty_model.values()[b"15"]) == (0, b"later")


def test_the_plan_has_the_command_for_a_run_after_a_kill(empty_model, command, undo, mistake_ms):
    again = re.search("interrupted, run: kvstore (.*)", undo(mistake_ms).err)[1]
    empty_model.put(b"15", b"later")
    empty_model.mark()
    command(*shlex.split(again))
    assert empty_model.values() == dict.fromkeys(KEYS, b"good") | {b"15": b"later"}


def test_batches_need_skip_changed(empty_model, undo, mistake_ms):
    refused = undo(mistake_ms, mistake_ms, "--in-batches")
    assert (refused.code, empty_model.commits) == (2, 0)
    assert "needs --skip-changed" in refused.err
