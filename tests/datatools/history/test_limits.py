"""How much an undo commits at once, and when it gives up."""

import pytest

from kvstore.datatools.history import undo as undo_module


@pytest.mark.parametrize(("options", "commits"), [((), 1), (("--skip-changed", "--in-batches"), 3)])
def test_an_undo_is_one_transaction_or_has_batches_of_256_keys(model, undo, options, commits):
    for number in range(2 * 256 - 1):
        model.put(b"new/%d" % number, b"1")
    at = model.mark()
    assert undo(at, at, *options).code == 0
    assert (model.commits, model.data.keys()) == (commits, {b"a", b"b"})


def test_an_undo_gives_up_after_five_attempts_and_has_changed_nothing(model, undo):
    keys = [b"new/%d" % number for number in range(20)]
    for key in keys:
        model.put(key, b"1")

    def write_another_key():
        model.put(keys.pop(), b"2")
        model.before_commit = write_another_key

    at, model.before_commit = model.mark(), write_another_key
    assert (undo(at, at, "--skip-changed").code, model.commits, len(keys)) == (6, 0, 15)


@pytest.mark.parametrize("limit", ["LARGE_KEYS_MAX", "LARGE_BYTES_MAX"])
def test_an_undo_that_is_too_large_points_to_a_restore(model, undo, monkeypatch, limit):
    monkeypatch.setattr(undo_module, limit, 1)
    refused = undo(model.mark())
    assert (refused.code, model.commits, "--replace" in refused.err) == (5, 0, True)
