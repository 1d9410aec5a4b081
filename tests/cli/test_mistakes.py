"""Commands that a script did not mean fail, and there is a safe way to write each."""

import io
import json
import os
import shlex
import sys

import pytest

from kvstore.cli.keys import lock_supervisor
from kvstore.errors import ConfigurationError
from kvstore.parsing.words import split_words
from tests.conftest import error_line


@pytest.mark.parametrize("value", ["-", "-h", "--", "--ttl", "", "-0", "plain"])
def test_the_option_value_takes_anything_literally(kvstore, value):
    assert kvstore("put", "--value", value, "--", "-k").code == 0
    assert kvstore("append", "--value", value, "--", "-k").code == 0
    assert kvstore("get", "--", "-k").out == 2 * value.encode()


@pytest.mark.parametrize("write", ["put", "append"])
def test_a_piped_value_without_stdin_gets_a_hint_that_works(kvstore, monkeypatch, write):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b"x")))
    assert "add --stdin" in error_line(kvstore(write, "k"))
    assert kvstore(write, "k", "--stdin").code == 0
    assert kvstore("get", "k").out == b"x"


def test_a_write_takes_exactly_one_value(kvstore):
    assert "missing argument 'VALUE'" in error_line(kvstore("put", "k"))
    for more in (("--value", "b"), ("--stdin",)):
        assert "only one of" in error_line(kvstore("put", "k", "a", *more))


def test_a_dash_does_not_swallow_the_input_of_a_loop(kvstore, standard_input):
    standard_input(b"a -\nb 2\n")
    assert "--stdin" in error_line(kvstore("put", "--", "a", "-"))
    assert kvstore("exists", "a").code == 1
    assert kvstore("put", "--stdin", "--", "a").code == 0
    assert kvstore("get", "a").out == b"a -\nb 2\n"


def test_a_value_may_be_the_rest_of_a_file(kvstore, standard_input):
    standard_input(b"a 1\nb 2\n")
    os.read(sys.stdin.fileno(), 4)  # as the shell's `read` does
    assert kvstore("put", "a", "-").code == 0
    assert kvstore("get", "a").out == b"b 2\n"


def test_a_dash_without_input_does_not_empty_a_key(kvstore, standard_input):
    kvstore("put", "a", "precious")
    standard_input(b"")
    assert "which is empty" in error_line(kvstore("put", "a", "-"))
    assert kvstore("get", "a").out == b"precious"
    assert kvstore("put", "a", "--stdin").code == 0


@pytest.mark.parametrize(
    "line",
    ["put k -h", "put k --help", "-h db get k", "lock k true -h db", "txn --then 'get -h'"],
)
def test_help_instead_of_the_job_is_a_failure(command, line):
    finished = command(*shlex.split(line))
    assert (finished.code, finished.out[:6]) == (2, b"usage:")
    assert "nothing was done" in finished.err


@pytest.mark.parametrize("more", ["--ttl 30d logs", "--output json", "--no-wait", "a -- b", "--"])
def test_lock_does_not_silently_take_the_options_of_its_command(command, more):
    assert "then -- true" in error_line(command("lock", "k", "true", *more.split()))


def test_lock_reports_a_process_that_it_may_not_signal(monkeypatch, capfd):
    def kill(target, _number):
        if target == 8:  # the signal for its group succeeds, since it reaches process 7
            raise PermissionError

    monkeypatch.setattr(lock_supervisor.os, "kill", kill)
    lock_supervisor._report_refusal.cache_clear()
    for number in (15, 9):
        lock_supervisor.send_signal({7: 7, 8: 7}, number)
    (line,) = capfd.readouterr().err.splitlines()
    assert "no permission to signal process 8" in line


def test_keys_pass_through_a_pipeline_whole(kvstore):
    for key in ("tmp/a b", "tmp/c\nd", "tmp/e/1", "tmp/e/2"):
        kvstore("put", key, "1")
    lines = kvstore("scan", "--keys-only")
    assert (lines.code, lines.out) == (0, b"tmp/a b\ntmp/c\nd\ntmp/e/1\ntmp/e/2\n")
    listed = kvstore("scan", "--prefix", "tmp/", "--keys-only", "-0", "--separator", "/")
    assert listed.out == b"tmp/a b\0tmp/c\nd\0tmp/e/\0"
    assert "need --keys-only" in error_line(kvstore("scan", "-0"))
    kvstore("put", "nul\0tmp/e/1", "1")
    assert "has a NUL" in error_line(kvstore("scan", "--keys-only", "-0"))


def test_no_cursor_leads_past_a_refused_key(kvstore):
    kvstore("put", "a\0b", "1")
    refused = kvstore("scan", "--keys-only", "-0", "--print-cursor")
    assert (refused.code, "cursor" in refused.err) == (2, False)


@pytest.mark.parametrize("name", ["ENDPOINT", "CLIENTCONFIG", "TLSCA"])
def test_a_misspelt_variable_neither_selects_the_default_cluster_nor_turns_tls_off(
    kvstore, monkeypatch, name
):
    with monkeypatch.context() as patch:
        patch.delenv("KVSTORE_ENDPOINTS")
        patch.setenv(f"KVSTORE_{name}", "x")
        patch.setattr("kvstore.cli.options.Options.run", lambda *_: pytest.fail("it has called"))
        refused = kvstore("increment", "a")
    assert (refused.code, "did you mean KVSTORE_" in error_line(refused)) == (2, True)


@pytest.mark.parametrize("name", ["TIMEOUTS", "ENDPOINT", "STRICT"])
def test_an_unknown_variable_that_cannot_mislead_stops_no_command(kvstore, monkeypatch, name):
    monkeypatch.setenv(f"KVSTORE_{name}", "1")
    assert kvstore("put", "a", "1").code == kvstore("count").code == 0


def test_minus_zero_is_still_a_key_and_a_value(kvstore):
    kvstore("put", "-0", "-0")
    assert kvstore("get", "-0").out == b"-0"


def test_a_bound_must_lie_within_the_prefix(kvstore):
    assert "outside" in error_line(kvstore("delete-range", "--prefix", "log/", "--end", "x"))
    for end in ("log/x", "log0"):
        assert kvstore("delete-range", "--prefix", "log/", "--end", end).code == 0


@pytest.mark.parametrize("value", ['{"a":1}', '{"a": 1}', '["a"]', '[1,"a"]', '[{"a":[]}]'])
def test_json_needs_quotes_of_its_own(kvstore, value):
    for line in (f"put k {value}", f'put k "{value}"'):
        assert "single quotes" in error_line(kvstore("txn", "--then", line))
    assert kvstore("txn", "--then", f"put k {shlex.quote(value)}").code == 0
    assert kvstore("get", "k").out == value.encode()


@pytest.mark.parametrize("line", ['put {"a b"}/c "d"', r"put k {\"a\":1}", "put k 'it'\"'\"'s'"])
def test_other_quotes_are_fine(line):
    assert split_words(line) == shlex.split(line)
    with pytest.raises(ConfigurationError):
        split_words(f'{line} ["a"]')


@pytest.mark.parametrize(
    ("line", "words"),
    [
        (r"export C:\out.jsonl", ["export", r"C:\out.jsonl"]),
        (r"backup \\host\share\ --force", ["backup", "\\\\host\\share\\", "--force"]),
        (r"""put "C:\my files" 'D:\' """, ["put", r"C:\my files", "D:\\"]),
        (r'put k "{\"a\":1}"', ["put", "k", '{"a":1}']),
    ],
)
def test_on_windows_a_backslash_escapes_only_a_quote(monkeypatch, line, words):
    with monkeypatch.context() as patch:
        patch.setattr("sys.platform", "win32")
        found = split_words(line)
    assert found == words


@pytest.mark.parametrize("question", ["get absent", "put a 1 --if-revision 9"])
def test_a_piped_shell_continues_after_the_answer_no(kvstore, standard_input, question):
    standard_input(f"{question}\nput b 1\n".encode())
    assert (kvstore("shell").code, kvstore("exists", "b").code) == (0, 0)


@pytest.mark.parametrize(
    ("failing", "code"),
    [("put '' 1", 5), ("putt a 1", 2), ("count --prefix ''", 2), ('put a {"a":1}', 2)],
)
def test_a_piped_shell_stops_at_a_failure(kvstore, standard_input, failing, code):
    standard_input(f"put old 1\n{failing}\ndelete old\n".encode())
    assert (kvstore("shell").code, kvstore("scan", "--keys-only").out) == (code, b"old\n")


def test_a_piped_shell_without_a_cluster_fails(command, standard_input):
    standard_input(b"put a 1\n")
    assert command("shell", "--endpoints", "127.0.0.1:1", "--timeout", "0.1").code == 3


@pytest.mark.parametrize("content", [b"", b"\n"])
def test_an_import_of_nothing_must_be_allowed(kvstore, tmp_path, content):
    file = tmp_path / "rows.jsonl"
    file.write_bytes(content)
    assert "there is no data" in error_line(kvstore("import", str(file)))
    assert kvstore("import", str(file), "--allow-empty").code == 0


@pytest.mark.parametrize("suffix", [pytest.param("parquet", marks=pytest.mark.slow), "csv"])
@pytest.mark.parametrize(
    ("template", "rows"),
    [
        ("n/{size}", {"n/1": '{"size": 1}', "n/2.5": '{"size": 2.5}'}),
        ("n/{a.b}", {"n/1": '{"a": {"b": 1}}', "n/x": '{"a": {"b": "x"}, "c": 1}'}),
    ],
)
def test_keys_come_back_from_a_table(kvstore, tmp_path, suffix, template, rows):
    for key, value in rows.items():
        kvstore("put", key, value)
    file = str(tmp_path / f"rows.{suffix}")
    assert kvstore("export", file, "--live", "--key", template).code == 0
    back = kvstore("import", file, "--key", template, "--dry-run").out
    assert [json.loads(line)["key"] for line in back.splitlines()] == list(rows)
