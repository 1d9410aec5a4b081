"""Tab completion for shells."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import Command, error_line


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("kvstore tou", ["touch"]),
        ("kvstore local st", ["start", "status", "stop"]),
        ("kvstore put a b --if-", ["--if-absent", "--if-revision", "--if-value"]),
        ("kvstore get a --output ", ["json", "simple", "table"]),
        ("kvstore get a 'unfinished", []),
        ("kvstore get a --output=js", ["--output=json"]),
    ],
)
def test_each_shell_gets_the_possible_completions(
    command: Command, monkeypatch: pytest.MonkeyPatch, line: str, expected: list[str]
) -> None:
    monkeypatch.setenv("COMP_WORDS", line)
    monkeypatch.setenv("COMP_CWORD", str(len(line.split(" ")) - 1))
    monkeypatch.setenv("_TYPER_COMPLETE_ARGS", line)
    answers = {}
    for shell in ("bash", "fish", "powershell"):
        monkeypatch.setenv("_KVSTORE_COMPLETE", f"complete_{shell}")
        answers[shell] = command().out.decode().splitlines()
    assert answers["bash"] == expected
    assert [each.partition("\t")[0] for each in answers["fish"]] == expected
    assert [each.partition(":::")[0] for each in answers["powershell"]] == expected


def test_bash_completes_with_the_script_that_is_installed(
    command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SHELL", "/bin/bash")
    for _ in range(2):
        assert command("--install-completion").code == 0
    assert (tmp_path / ".bashrc").read_text().count("kvstore") == 1
    program = tmp_path / "kvstore"
    program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m kvstore "$@"\n')
    program.chmod(0o755)
    line = (
        "source ~/.bashrc; complete_it() { _kvstore_completion ~/kvstore; echo ${COMPREPLY[*]}; };"
        "COMP_WORDS=(kvstore sc); COMP_CWORD=1; complete_it;"
        "COMP_WORDS=(kvstore get a --output = j); COMP_CWORD=5; complete_it"
    )
    finished = subprocess.run(("bash", "--norc", "-c", line), capture_output=True, check=True)
    assert finished.stdout == b"scan scrub\njson\n"


def test_an_unsupported_shell_is_reported(
    command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHELL", "/bin/tcsh")
    assert error_line(command("--show-completion")).startswith("SHELL is 'tcsh'")
