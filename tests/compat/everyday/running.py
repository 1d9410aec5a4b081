"""Runs the everyday script with one release, on clusters of that release."""

import json
import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

_FOLDER = Path(__file__).parent
LINES = [
    line for line in (_FOLDER / "script.txt").read_text().splitlines() if line and line[0] != "#"
]
LAST_LINE = "local down --delete-data"
_HISTORY = (
    '{"client":1,"op":"put","key":"a","input":"1","expected":null,"output":null,"applied":null,'
    '"invoked_ns":1,"returned_ns":2,"outcome":"ok"}\n'
)
_SMALL = "--nodes 1 --replicas 1 --partitions 2 --base-port 0"


class Step(NamedTuple):
    line: str
    round: str
    """"variables" or "options": how the command gets the address and the certificates."""
    is_repeated: bool


class Result(NamedTuple):
    code: int
    output: str
    errors: str


class Shell:
    """Runs the commands of the release that `python` has, without a terminal, in `folder`."""

    def __init__(self, launcher: subprocess.Popen[str], folder: Path) -> None:
        self._launcher = launcher
        self._variables = {"PATH": os.environ["PATH"], "TZ": "UTC"}
        self._variables |= dict.fromkeys(("HOME", "XDG_STATE_HOME", "TMPDIR"), str(folder))

    def run(self, line: str, variables: dict[str, str] | None = None) -> Result:
        request = [shlex.split(line), self._variables | (variables or {})]
        print(json.dumps(request), file=self._launcher.stdin, flush=True)
        return Result(*json.loads(self._launcher.stdout.readline()))

    def start_cluster(self, options: str) -> str:
        """Returns the endpoints of a new local cluster."""
        result = self.run(f"local up {_SMALL} {options} --output json")
        assert result.code == 0, result.errors
        return json.loads(result.output)["endpoints"]


@contextmanager
def _shell_of(python: str, folder: Path) -> Iterator[Shell]:
    words = [python, "-I", _FOLDER / "launcher.py"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(words, cwd=folder, **pipes) as launcher:
        shell = Shell(launcher, folder)
        try:
            yield shell
        finally:
            shell.run(LAST_LINE)
            shell.run(f"{LAST_LINE} --data-dir standby")


def run_script(python: str, folder: Path) -> dict[Step, Result]:
    """Returns the result of each step."""
    (folder / "history.jsonl").write_text(_HISTORY)
    results = {}
    with _shell_of(python, folder) as shell:
        standby = shell.start_cluster("--data-dir standby")
        certs = folder / "kvstore" / "local" / "certs"
        settings = {
            "endpoints": shell.start_cluster("--secure --backup"),
            "timeout": "60",
            "tls-ca": str(certs / "ca.pem"),
            "tls-cert": str(certs / "admin.pem"),
            "tls-key": str(certs / "admin.key"),
        }
        variables = {f"KVSTORE_{k.upper().replace('-', '_')}": v for k, v in settings.items()}
        options = shlex.join(f"--{name}={value}" for name, value in settings.items())
        rounds = [
            ("variables", "", variables, LINES),
            ("options", f"{options} --output json", {}, [*LINES, LAST_LINE]),
        ]
        for name, wrapper, environment, lines in rounds:
            for line in lines:
                command = f"{wrapper} {line.format(round=name, standby=standby)}"
                for is_repeated in (False, True):
                    results[Step(line, name, is_repeated)] = shell.run(command, environment)
    return results
