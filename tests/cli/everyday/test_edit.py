"""`kvstore edit` stores exactly what the user has changed, and never loses it."""

import tempfile

import pytest

from kvstore import AsyncClient, OutcomeUnknown, Unavailable
from kvstore.cli.keys.editor import Draft, choose_editor, suffix_for
from tests.cli.everyday.conftest import paste, read_only, token_of_user
from tests.conftest import error_line

pytestmark = pytest.mark.process

SAVE = 'echo new > "$1"'
KEY = "-it's é"


@pytest.fixture
def drafts(tmp_path, monkeypatch):
    (folder := tmp_path / "my drafts").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    return folder


@pytest.fixture
def editor(monkeypatch):
    """Returns a function that makes a shell script the editor. Its file is $1."""
    monkeypatch.setenv("TERM", "xterm")
    return lambda script: monkeypatch.setenv("VISUAL", f"edit() {{ {script}; }}; edit")


def after_editor(monkeypatch, action):
    edit = Draft.edit
    monkeypatch.setattr(Draft, "edit", lambda *given: (edit(*given), action()))


@pytest.mark.parametrize(
    ("original", "saved", "stored"),
    [
        (b"a", b"b\n", b"b"),
        (b"a", b"b", b"b"),
        (b"a", b"b\n\n", b"b\n"),
        (b"a\n", b"b\n", b"b\n"),
        (b"a\n", b"b", b"b"),
        (b"a\r\nb", b"a\r\nc\r\n", b"a\r\nc"),
        (b"a\r\n", b"b\r\n", b"b\r\n"),
        (b"a", b"a\n", None),
        (b"a\r", b"a\r\n", None),
        (b"a\r\nb", b"a\r\nb\r\n", None),
        (b"", b"\n", None),
    ],
)
def test_line_endings_stay_as_they_are(drafts, original, saved, stored):
    draft = Draft(original, ".txt")
    assert draft.path.read_bytes() == original
    draft.path.write_bytes(saved)
    assert draft.changed_text() == stored


@pytest.mark.parametrize(
    ("key", "value", "suffix"),
    [(b"k", b"{}", ".json"), (b"a.yaml", b"a: 1", ".yaml"), (b"a./x y", b"[" * 99999, ".txt")],
    ids=["json", "key", "neither"],
)
def test_the_file_is_private_and_has_a_useful_suffix(drafts, key, value, suffix):
    path = Draft(value, suffix_for(key, value)).path
    assert path.suffix == suffix
    assert (path.stat().st_mode | path.parent.stat().st_mode) & 0o077 == 0


@pytest.mark.parametrize(
    ("term", "visual", "other", "chosen"),
    [
        ("xterm", "v", "e", "v"),
        ("xterm", "", "e", "e"),
        ("dumb", "v", "e", "e"),
        ("xterm", "", "", "vi"),
    ],
)
def test_the_editor_is_chosen_as_by_git(monkeypatch, term, visual, other, chosen):
    for name, value in {"TERM": term, "VISUAL": visual, "EDITOR": other}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    assert choose_editor() == chosen


@pytest.mark.parametrize(
    "script",
    [
        SAVE,
        'echo new > "$1.tmp"; mv "$1.tmp" "$1"',
        f"kill -INT $PPID; kill -QUIT $PPID; {SAVE}",
    ],
    ids=["in place", "by renaming", "after Ctrl-C in the editor"],
)
def test_an_edit_keeps_the_ttl_and_leaves_no_file(kvstore, kv, editor, drafts, script):
    kv.put("k", "old", ttl=1000)
    expiry_ms = kv.get_record("k").expiry_ms
    editor(script)
    finished, record = kvstore("edit", "k"), kv.get_record("k")
    assert (finished.code, finished.out) == (0, b"%d\n" % record.mod_revision)
    assert (record.value, record.expiry_ms, list(drafts.iterdir())) == (b"new", expiry_ms, [])


def test_an_edit_may_create_a_key_and_outlast_the_timeout(kvstore, kv, editor):
    editor(f"sleep 3.1; {SAVE}")
    assert kvstore("edit", "k", "--timeout", "3").code == 0
    assert (kv.get("k"), kv.ttl("k")) == (b"new", None)


@pytest.mark.parametrize(
    ("script", "code", "said"),
    [
        ("true", 0, "unchanged"),
        ('echo >> "$1"', 0, "unchanged"),
        ('rm "$1"', 0, "unchanged"),
        ("false", 2, "has failed with code 1"),
        ("no-such-editor", 2, "has failed with code 127"),
        (': > "$1"', 2, "the file is empty"),
    ],
)
def test_an_edit_without_a_new_text_writes_nothing(kvstore, kv, editor, drafts, script, code, said):
    revision = kv.put("k", "old")
    editor(script)
    finished = kvstore("edit", "k")
    assert (finished.code, said in error_line(finished)) == (code, True)
    assert (kv.get_record("k").mod_revision, list(drafts.iterdir())) == (revision, [])
    if "empty" in said:
        paste(finished.err, "put")
        assert kv.get("k") == b""


def test_a_key_that_cannot_be_edited_is_refused_before_the_editor_opens(
    kvstore, command, kv, plain, secure, editor, tmp_path
):
    editor(f"touch '{tmp_path}/opened'")
    kv.put_many({"latin": b"\xe9", "zero": b"a\0", "frozen": "v"})
    reasons = {"latin": "binary", "zero": "binary", "lock": "a lock", "frozen": "read-only"}
    with kv.lock("lock"), read_only(plain, b"frozen"):
        refusals = {reason + key: kvstore("edit", key) for key, reason in reasons.items()}
    for key, reason in reasons.items():
        assert (refusals[reason + key].code, reason in refusals[reason + key].err) == (5, True)
    token = token_of_user(command, secure, tmp_path, "--read-all")
    at = ("--endpoints", secure.endpoints, f"--tls-ca={secure.tls.ca}", "--token-file", token)
    assert "do not allow you to write" in error_line(command("edit", "k", *at))
    assert not (tmp_path / "opened").exists()


FAILURES = {
    "conflict": (SAVE, 6),
    "expiry": (SAVE, 6),
    "outage": (SAVE, 3),
    "unknown outcome": (SAVE, 4),
    "too large": ('head -c 2000000 /dev/zero | tr "\\0" x > "$1"', 5),
    "failing editor": (f"{SAVE}; false", 2),
    "Ctrl-C": (f"{SAVE}; kill -INT $$", 130),
    "SIGTERM": (f"{SAVE}; kill -TERM $PPID; exec sleep 60", 143),
}


@pytest.mark.parametrize("failure", FAILURES)
def test_a_text_that_was_not_stored_is_kept_with_a_command_that_stores_it(
    kvstore, kv, editor, drafts, monkeypatch, failure
):
    async def fail(*_given, **_named):
        raise (Unavailable if failure == "outage" else OutcomeUnknown)("no response")

    kv.put(KEY, "old", ttl=1000)
    script, code = FAILURES[failure]
    editor(script)
    with monkeypatch.context() as patch:
        if failure == "conflict":
            after_editor(patch, lambda: kv.put(KEY, "theirs", keep_ttl=True))
        elif failure == "expiry":
            after_editor(patch, lambda: (kv.touch(KEY, 0.001), kv.wait_for(KEY, "gone")))
        elif code in (3, 4):
            patch.setattr(AsyncClient, "put", fail)
        finished = kvstore("edit", "--", KEY)
    assert finished.code == code, finished.err
    assert kv.get(KEY) == {"conflict": b"theirs", "expiry": None}.get(failure, b"old")
    (file,) = drafts.glob("*/*")
    if failure == "too large":
        assert file.stat().st_size == 2_000_000
        file.write_bytes(b"new")
    paste(finished.err, "put")
    assert kv.get(KEY) == b"new"
    assert 800 < kv.ttl(KEY) <= 1000


@pytest.mark.parametrize(
    "script", [SAVE, f"{SAVE}; false", ': > "$1"'], ids=["conflict", "failing editor", "empty file"]
)
def test_a_printed_command_overwrites_no_change_that_was_not_reported(
    kvstore, kv, editor, drafts, monkeypatch, script
):
    kv.put("k", "old")
    editor(script)
    after_editor(monkeypatch, lambda: kv.put("k", "theirs"))
    finished = kvstore("edit", "k")
    kv.put("k", "later")
    paste(finished.err, "put", code=6)
    assert kv.get("k") == b"later"
