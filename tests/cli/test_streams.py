"""Standard streams that are full, closed, broken or not Unicode."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster

pytestmark = pytest.mark.process

KVSTORE = f"{sys.executable} -m kvstore"
Shell = Callable[[str], subprocess.CompletedProcess[str]]


@pytest.fixture
def shell(cluster: LocalCluster, tmp_path: Path) -> Shell:
    """Runs a line of bash, in which $KVSTORE is the command."""

    def run(line: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ("bash", "-c", line),
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
            cwd=tmp_path,
            env={
                **os.environ,
                "KVSTORE": KVSTORE,
                "KVSTORE_ENDPOINTS": cluster.endpoints,
                "KVSTORE_TIMEOUT": "20",
            },
        )

    return run


@pytest.mark.parametrize(
    ("command", "key", "value"),
    [
        ("put full/ttl 1 --ttl 1h --output json", "full/ttl", b"1"),
        ("delete full/delete --output json", "full/delete", None),
        ("delete full/old --previous", "full/old", None),
        ("increment full/number --output table", "full/number", b"1"),
        ("append full/append x", "full/append", b"x"),
        ("touch full/touch --ttl 1h --output json", "full/touch", b"old"),
        ("txn --then 'put full/txn 1'", "full/txn", b"1"),
        ("delete-range --prefix full/range", "full/range", None),
        ("import rows.jsonl", "full/import", b"1"),
    ],
)
def test_a_write_whose_result_cannot_be_printed_is_reported_as_done(
    shell: Shell, cluster: LocalCluster, tmp_path: Path, command: str, key: str, value: bytes | None
) -> None:
    (tmp_path / "rows.jsonl").write_text('{"key": "full/import", "value": "1"}\n')
    with Client(cluster.endpoints, timeout_s=20) as kv:
        if value in (None, b"old"):
            kv.put(key, "old")
        finished = shell(f"$KVSTORE {command} > /dev/full")
        assert kv.get(key) == value
    assert finished.returncode == 8
    *progress, last = finished.stderr.splitlines()
    assert all(" records" in line for line in progress), "a slow run reports its progress"
    assert last == (
        "kvstore: done, but the result could not be written to standard output: No space left on "
        "device"
    )


def test_a_write_with_a_broken_output_pipe_is_reported_as_done(shell: Shell) -> None:
    # The pipe has no reader any more when the command begins.
    finished = shell("(sleep 0.2; exec $KVSTORE increment gone/number) | true; exit ${PIPESTATUS}")
    assert finished.returncode == 8
    assert "done, but the result could not be written to standard output" in finished.stderr


def test_a_read_with_a_broken_output_pipe_exits_as_on_sigpipe(shell: Shell) -> None:
    finished = shell("(sleep 0.2; exec $KVSTORE scan --output table) | true; exit ${PIPESTATUS}")
    assert (finished.returncode, finished.stderr) == (141, "")


def test_a_read_that_cannot_be_printed_names_standard_output(shell: Shell) -> None:
    for command in ("get --help", "serve --help"):
        finished = shell(f"$KVSTORE {command} > /dev/full")
        assert finished.returncode == 8
        assert finished.stderr == (
            "kvstore: standard output could not be written: No space left on device\n"
        )


def test_a_shell_ends_when_its_results_are_lost(shell: Shell, cluster: LocalCluster) -> None:
    finished = shell(
        "printf 'put shell-lost/a 1\\nput shell-lost/b 1\\n' | $KVSTORE shell > /dev/full"
    )
    assert finished.returncode == 4
    assert "the remaining commands were not run" in finished.stderr
    with Client(cluster.endpoints, timeout_s=20) as kv:
        assert (kv.get("shell-lost/a"), kv.get("shell-lost/b")) == (b"1", None)


def test_a_shell_that_loses_only_its_last_result_has_applied_everything(shell: Shell) -> None:
    lines = "put shell-lost/last 1\\n\\n# done\\nexit\\nget never\\n"
    assert shell(f"printf '{lines}' | $KVSTORE shell > /dev/full").returncode == 8


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_a_closed_stream_is_like_dev_null(shell: Shell, cluster: LocalCluster, closed: str) -> None:
    finished = shell(f"$KVSTORE put 'closed/{closed}' 1 --receipt {closed}")
    assert finished.returncode == 0
    with Client(cluster.endpoints, timeout_s=20) as kv:
        assert kv.get(f"closed/{closed}") == b"1"


def test_a_closed_standard_input_is_an_empty_value(shell: Shell, cluster: LocalCluster) -> None:
    assert shell("$KVSTORE put closed/b --stdin <&-").returncode == 0
    with Client(cluster.endpoints, timeout_s=20) as kv:
        assert kv.get("closed/b") == b""


def test_a_command_succeeds_when_standard_error_is_full(shell: Shell) -> None:
    assert shell("$KVSTORE put heard 1 --receipt 2> /dev/full").returncode == 0


def test_characters_that_the_locale_lacks_are_escaped(shell: Shell) -> None:
    shell("$KVSTORE put 'locale/ключ' 1")
    finished = shell(
        "export PYTHONIOENCODING=latin-1; $KVSTORE put --help && "
        "$KVSTORE scan --prefix locale/ --output table"
    )
    assert (finished.returncode, finished.stderr) == (0, "")
    assert "--endpoints HOST:PORT,..." in finished.stdout
    assert r"locale/\u043a\u043b\u044e\u0447" in finished.stdout
