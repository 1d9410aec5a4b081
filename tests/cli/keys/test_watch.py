"""`kvstore watch` as people and scripts use it: interactively, in pipes, and interrupted."""

import json
import os
import shlex
import signal
import subprocess
from collections.abc import Callable, Iterator

import pytest

from tests.client.background import BackgroundCluster
from tests.conftest import Command, error_line
from tests.support.warm_commands import start_command

Watch = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def watch(kvstore: Command) -> Iterator[Watch]:
    """Starts `kvstore watch`, whose output is a pipe, and ends it after the test."""
    started: list[subprocess.Popen[str]] = []

    def start(*arguments: str) -> subprocess.Popen[str]:
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        started.append(start_command("watch", *arguments, text=True, **pipes))
        return started[-1]

    yield start
    for each in started:
        each.kill()
        each.communicate()


def next_line(watching: subprocess.Popen[str]) -> str:
    assert watching.stdout is not None
    return watching.stdout.readline().rstrip("\n")


def resume_arguments(err: str) -> list[str]:
    """Returns the arguments of the resume command that the watch printed."""
    message = message_of(err)
    assert message.startswith("to resume: kvstore watch --cursor ")
    return shlex.split(message.removeprefix("to resume: kvstore watch "))


def message_of(err: str) -> str:
    assert err.startswith("kvstore: ")
    assert err.count("\n") == 1
    return err.removeprefix("kvstore: ").strip()


def test_each_event_is_printed_as_a_line_immediately_even_in_a_pipe(
    watch: Watch, kvstore: Command
) -> None:
    kvstore("put", "user/0", "there")
    watching = watch("--prefix", "user/", "--snapshot")
    assert next_line(watching) == "put\tuser/0\tthere"
    for line, command in (
        ("put\tuser/1\tAda", ("put", "user/1", "Ada")),
        ("delete\tuser/1", ("delete", "user/1")),
        ("put\tuser/2\t", ("put", "user/2", "")),
    ):
        kvstore("put", "other", "is not watched")
        kvstore(*command)
        assert next_line(watching) == line


def test_ctrl_c_stops_a_watch_and_prints_how_to_resume(watch: Watch, kvstore: Command) -> None:
    kvstore("put", "a", "1")
    watching = watch("--snapshot", "--keys-only")
    assert next_line(watching) == "put\ta"
    watching.send_signal(signal.SIGINT)
    out, err = watching.communicate(timeout=30)
    assert (watching.returncode, out) == (130, "")
    kvstore("put", "a", "2")
    kvstore("delete", "a")
    finished = kvstore("watch", *resume_arguments(err), "--limit", "2")
    assert (finished.code, finished.out) == (0, b"put\ta\ndelete\ta\n")


def test_a_repeated_sigterm_stops_a_watch_cleanly(watch: Watch, kvstore: Command) -> None:
    kvstore("put", "a", "1")
    watching = watch("a", "--snapshot")
    next_line(watching)
    watching.send_signal(signal.SIGTERM)
    watching.send_signal(signal.SIGTERM)
    _, err = watching.communicate(timeout=30)
    assert watching.returncode == 0
    assert resume_arguments(err)


def test_a_watch_that_ends_before_its_limit_fails(watch: Watch, kvstore: Command) -> None:
    kvstore("put", "a", "1")
    watching = watch("a", "--snapshot", "--limit", "2")
    next_line(watching)
    watching.terminate()
    watching.communicate(timeout=30)
    assert watching.returncode == 143


def test_an_idle_watch_notices_a_closed_pipe(watch: Watch, kvstore: Command) -> None:
    kvstore("put", "a", "1")
    watching = watch("--snapshot")
    next_line(watching)
    assert watching.stdout is not None
    assert watching.stderr is not None
    watching.stdout.close()
    assert watching.wait(30) == 141
    assert resume_arguments(watching.stderr.read())


def test_json_names_the_fields_as_other_commands_do(kvstore: Command) -> None:
    kvstore("put", "{t}a", "1")
    cursor = resume_arguments(kvstore("watch", "--snapshot", "--limit", "1").err)
    kvstore("txn", "--then", "put {t}a 2", "--then", "delete {t}a")
    kvstore("put", "{t}b", os.fsdecode(b"\xff"))
    line = ("watch", *cursor, "--limit", "3", "--output", "json", "--previous")
    one, two, three = map(json.loads, kvstore(*line).out.splitlines())
    assert (one["kind"], one["key"], one["value"]) == ("put", "{t}a", "2")
    old = {"key": "{t}a", "value": "1", "version": 1, "create_revision": 1, "mod_revision": 1}
    assert one["previous"] == {**old, "expiry_ms": 0}
    assert (two["kind"], two["value"], two["previous"]["value"]) == ("delete", None, "2")
    assert two["revision"] == one["revision"] + 1
    assert (three["value"], three["previous"]) == ({"base64": "/w=="}, None)
    assert three["partition"] == one["partition"]


def test_previous_values_get_their_own_column(kvstore: Command) -> None:
    kvstore("put", "a", "1")
    cursor = resume_arguments(kvstore("watch", "--snapshot", "--limit", "1").err)
    kvstore("put", "a", "2")
    kvstore("delete", "a")
    line = ("watch", *cursor, "--limit", "2", "--previous")
    assert kvstore(*line).out == b"put\ta\t2\t1\ndelete\ta\t\t2\n"
    table = kvstore(*line, "--output", "table").out.decode()
    assert table.splitlines()[-2].split()[:2] == ["delete", "a"]


def test_a_cursor_into_trimmed_history_is_reported(
    kvstore: Command, background: BackgroundCluster
) -> None:
    cursor = resume_arguments(kvstore("watch", "--limit", "0").err)
    kvstore("put", "a", "1")
    kvstore("put", "a", "2")
    cluster = background.cluster
    cluster.partitions[cluster.partition_of(b"a")].since = 2
    finished = kvstore("watch", *cursor)
    assert finished.code == 3
    assert error_line(finished).endswith("Begin again with kvstore watch --snapshot")


def test_a_glob_pattern_as_prefix_gets_a_hint(kvstore: Command) -> None:
    finished = kvstore("watch", "--prefix", "user/*", "--limit", "0")
    assert finished.err.splitlines()[0].endswith("use --prefix user/")


@pytest.mark.parametrize(
    ("arguments", "code", "problem"),
    [
        (("--cursor", "AwAE"), 5, "the cursor cannot be used"),
        (("--cursor", "AwAE", "--snapshot"), 2, "give only one of them"),
        (("a", "--prefix", "b"), 5, "key is given together with prefix"),
        (("--prefx", "b"), 2, "did you mean --prefix?"),
        (("--limit", "-1"), 2, "--limit"),
    ],
)
def test_invalid_watch_arguments_are_refused(
    kvstore: Command, arguments: tuple[str, ...], code: int, problem: str
) -> None:
    finished = kvstore("watch", *arguments)
    assert finished.code == code
    assert problem in error_line(finished)
