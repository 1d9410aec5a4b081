"""Each time, option and command that `history`, `undo` or `restore` suggests works as printed.

test_real_nodes.py runs the suggested commands that need a real cluster.
"""

import re
import shlex
from pathlib import Path

import pytest

from kvstore.datatools.archive.names import Cause, format_time
from kvstore.datatools.history import nearby, window
from tests.datatools.history.model import STEP_MS, STEP_S

GOOD = {b"a": b"10", b"b": b"10"}
TIME = r"\d{4}-\d\d-\d\d [\d:.]+[+-]\d\d:\d\d"
GAPS = [Cause.STALL, Cause.HISTORY]


def suggested_options(finished):
    found = re.findall(r"(?:give|add|with)((?: --[a-z-]+(?: '[^']*')?)+)", finished.err)
    assert found, finished.err
    return [shlex.split(each) for each in found]


def suggested_undo(finished):
    return shlex.split(re.search(": kvstore (undo .*)", finished.err)[1])


def resume_backup(model, cause):
    model.mark(cause)
    if cause is not Cause.STALL:
        model.base()


@pytest.fixture
def follow(undo):
    """Runs an undo, then tries all that it suggests, and carries out the first suggestion."""

    def run(since_ms, until_ms=None):
        suggestions = suggested_options(undo(since_ms, until_ms))
        for options in suggestions:
            tried = undo(since_ms, until_ms, *options, "--dry-run")
            assert tried.code == 0, tried.err
        return undo(since_ms, until_ms, *suggestions[0]).out

    return run


@pytest.mark.parametrize("since_ms", [0, 2 * STEP_MS + 1], ids=["before the backup", "in it"])
def test_a_time_before_the_keys_existed_leads_to_their_delete(empty_model, follow, since_ms):
    empty_model.base()
    empty_model.put(b"a", b"10")
    empty_model.mark()
    empty_model.delete(b"a")
    assert (follow(since_ms), empty_model.values()) == (b"undone: 1 restored\n", {b"a": b"10"})


def test_the_time_of_an_expiry_leads_to_the_write_of_the_ttl(model, follow):
    model.mark()
    model.put(b"a", b"5", 1.5 * STEP_S)
    model.mark()
    assert (follow(model.mark()), model.data[b"a"].expiry_ms) == (b"undone: 1 restored\n", 0)


@pytest.mark.parametrize("cause", GAPS)
@pytest.mark.parametrize(("since_ms", "until_ms"), [(500, None), (500, 600), (1, 600)])
def test_a_time_in_a_gap_leads_to_the_whole_gap(model, follow, cause, since_ms, until_ms):
    model.delete(b"b")
    resume_backup(model, cause)
    follow(2 * STEP_MS + since_ms, until_ms and 2 * STEP_MS + until_ms)
    assert model.values() == GOOD


@pytest.mark.parametrize("cause", GAPS)
@pytest.mark.parametrize("since_ms", [0, 2 * STEP_MS, 2 * STEP_MS + 500])
@pytest.mark.parametrize("until_ms", [None, 2 * STEP_MS + 600])
def test_a_stopped_backup_leads_to_a_command_for_after_its_start(
    model, command, undo, cause, since_ms, until_ms
):
    model.stop_backup()
    refusal = undo(since_ms, until_ms)
    resume_backup(model, cause)
    assert "Start it again" in refusal.err
    assert (command(*suggested_undo(refusal)).code, model.values()) == (0, GOOD)


@pytest.mark.parametrize("cause", GAPS)
def test_a_mistake_that_began_before_the_backup_stopped_is_undone_whole(
    model, command, undo, cause
):
    at = model.mark()
    model.stop_backup()
    model.put(b"c", b"bad")
    refusal = undo(at)
    resume_backup(model, cause)
    assert (command(*suggested_undo(refusal)).code, model.values()) == (0, GOOD)


@pytest.mark.parametrize("keys", [["it's"], ["--prefix", "a b"], ["--all"], ["--", "-a"]])
def test_the_suggested_undo_keeps_the_typed_keys_and_options(model, command, keys):
    model.stop_backup()
    typed = ["undo", "--since", format_time(2 * STEP_MS), "--backup", str(model.folder)]
    typed += ["--dry-run", "--delete-expiring", "--endpoints", "model:1", *keys]
    assert sorted(suggested_undo(command(*typed))) == sorted(typed)


@pytest.mark.parametrize("until_ms", [None, 9 * STEP_MS])
def test_a_stopped_backup_can_undo_what_it_has(model, undo, until_ms):
    at = model.mark()
    model.stop_backup()
    options = suggested_options(undo(at, until_ms))[-1]
    assert (undo(at, until_ms, *options).out, model.values()) == (b"undone: 2 restored\n", GOOD)


@pytest.mark.parametrize("first_options", [[], ["--dry-run"]])
def test_a_window_that_ends_too_early_leads_to_the_end_of_the_mistake(model, undo, first_options):
    at = model.mark()
    model.put(b"c", b"bad")
    model.mark()
    (options,) = suggested_options(undo(at, at + 5000, *first_options))
    assert undo(at, at + 5000, *options).out.startswith(b"undone")
    assert model.values() == GOOD


@pytest.mark.parametrize("has_end", [False, True])
def test_new_keys_with_a_ttl_lead_to_the_option_that_deletes_them(model, follow, has_end):
    model.put(b"imported", b"bad", 99 * STEP_S)
    at = model.mark()
    assert b"undone: 1 deleted" in follow(at, at if has_end else None)
    assert model.values() == GOOD


def test_the_option_that_deletes_keys_with_a_ttl_keeps_the_writes_since_the_first_run(model, undo):
    model.put(b"imported", b"bad", 99 * STEP_S)
    at = model.mark()
    (options,) = suggested_options(undo(at))
    model.put(b"order", b"paid")
    assert (undo(at, None, *options).code, model.values()) == (0, GOOD | {b"order": b"paid"})


def test_the_rest_of_a_mistake_that_wrote_keys_twice_is_undone_from_its_start(in_seconds, undo):
    model = in_seconds
    for key in GOOD:
        model.put(key, b"10")
    model.base()
    for key in GOOD:
        model.delete(key)
    at = model.mark()
    model.put(b"a", b"bad")
    model.mark()
    (options,) = suggested_options(undo(at, at, "--skip-changed"))
    assert (undo(None, None, *options).code, model.values()) == (0, GOOD)


@pytest.mark.parametrize("is_change", [False, True])
def test_only_real_changes_beside_the_window_are_pointed_out(in_seconds, undo, is_change):
    def live():
        for _ in range(3):
            model.put(b"session", b"%d" % (model.number * is_change), 60)
            model.mark()

    model = in_seconds
    for key, ttl in {b"session": 60, b"ends before": 2.5, b"ends after": 6.5}.items():
        model.put(key, b"0", ttl)
    model.base()
    live()
    model.put(b"a", b"bad")
    at = model.mark()
    live()
    messages = undo(at, at).err
    assert ["an earlier --since" in messages, "more changes follow" in messages] == [is_change] * 2


@pytest.mark.parametrize("has_end", [False, True])
def test_a_refusal_names_until_only_if_it_was_given(model, undo, has_end):
    at = model.mark()
    model.mark = lambda: None  # the backup lacks the latest write
    model.put(b"a", b"busy")
    refusal = undo(at, at if has_end else None)
    assert (refusal.code, "--until" in refusal.err) == (6, has_end)


def test_a_second_run_does_not_suggest_undoing_the_first(model, undo):
    model.put(b"new", b"bad")
    at = model.mark()
    undo(at, at)
    again = undo(at, at + 5000)
    assert (again.out, "more changes" in again.err) == (b"undone: 3 unchanged\n", False)


def test_the_undo_of_the_rest_does_not_suggest_undoing_the_first_part(model, undo, monkeypatch):
    for module in (nearby, window):
        monkeypatch.setattr(module, "PAUSE_MS_MIN", STEP_MS)
    at = model.mark()
    model.put(b"c", b"bad")
    model.mark()
    (options,) = suggested_options(undo(at, at))
    rest = undo(None, None, *options)
    assert ("more changes" in rest.err, "--until" in rest.err) == (True, False)
    assert model.values() == GOOD


def test_a_conflict_leads_to_the_option_that_skips_it(model, follow):
    at = model.mark()
    model.put(b"a", b"10")
    assert follow(at, at) == b"partly undone: 1 restored, 1 changed later\n"


@pytest.mark.parametrize("is_applied", [False, True])
def test_an_interrupted_undo_can_be_repeated(model, follow, is_applied):
    async def interrupt(function):
        del model.run
        if is_applied:
            await model.run(function)
        raise KeyboardInterrupt

    model.run = interrupt
    assert (follow(model.mark()).startswith(b"undone: 2"), model.values()) == (True, GOOD)


@pytest.mark.parametrize("cause", GAPS)
def test_every_printed_time_works_in_every_command(model, command, undo, cause):
    model.mark()
    model.delete(b"a")
    resume_backup(model, cause)
    restore, in_gap = ("restore", str(model.folder)), format_time(3 * STEP_MS + 500)
    outputs = (
        command("history", "--all"),
        command(*restore, "--list"),
        command(*restore, "--check", "--at", in_gap),
        undo(3 * STEP_MS, None, "--dry-run"),
    )
    for each in outputs:
        times = set(re.findall(TIME, each.err + each.out.decode())) - {in_gap}
        assert times
        for at in times:
            assert command("get", "b", "--at", at).code == 0
            assert command("history", "b", "--since", at).code == 0
            assert command(*restore, "--check", "--at", at).code == 0
            assert command("undo", "--all", "--since", at, "--dry-run").code == 0


def test_refusals_lead_to_the_list_of_intact_times(model, command, undo):
    at = model.mark()
    too_early = command("restore", str(model.folder), "--check", "--at", format_time(0))
    (base,) = model.folder.glob("bases/*")
    listing = shlex.split(re.search("kvstore (restore .* --list)", too_early.err)[1])
    assert command(*listing).out.startswith(b"restorable")
    model.put(b"new", b"1")
    base.write_bytes(bytes(base.stat().st_size))
    check = shlex.split(re.search("kvstore (restore .*)", undo(at).err)[1])
    assert base.name in command(*check).err


@pytest.mark.parametrize(
    "rule",
    [
        "Each key gets back its old value and its old expiry time.",
        "A key that was new, or would have expired by now, is deleted.",
        "Locks and pub/sub messages are skipped.",
        "When in doubt, undo leaves a key as it is, and the last line says partly undone",
        "A key with a TTL is deleted only with --delete-expiring.",
        "A key keeps its current TTL if an application may have renewed it.",
        "If any key to undo was written again later",
        "The plan warns if it may undo writes from outside the given times",
    ],
)
def test_the_help_and_the_manual_state_the_same_rules(command, rule):
    manual = Path(__file__).parents[3] / "docs/operate/backup.md"
    for text in (command("undo", "--help").out.decode(), manual.read_text()):
        assert rule in " ".join(re.sub('[`"]', "", text).split())
