"""Prints the changes that mutmut makes to a module, and that the given tests do not notice.

    python -m tools.surviving_mutants kvstore/server/service/overload.py tests/service

mutmut takes its module and tests only from pyproject.toml, so it runs in a copy of the checkout.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[1]
COPY: Final = ROOT / "build" / "mutmut"
_MUTMUT: Final = (sys.executable, "-m", "mutmut")
_IGNORED: Final = shutil.ignore_patterns("__pycache__", "*.xz")
_SHOW_SURVIVORS: Final = """
import sys
from mutmut.__main__ import cli
for name in sys.argv[1:]:
    cli(["show", name], standalone_mode=False)
"""


def copy_checkout(module: str, tests: Sequence[str]) -> None:
    """Copies the sources and the tests. The link kvstore/cluster becomes a folder, because mutmut
    derives the name of a module from its path."""
    shutil.rmtree(COPY, ignore_errors=True)
    for folder in ("kvstore", "tests", "tools"):
        shutil.copytree(ROOT / folder, COPY / folder, ignore=_IGNORED)
    settings = {
        "source_paths": ["kvstore"],
        "only_mutate": [f"kvstore/{module.removeprefix('kvstore/')}"],
        "also_copy": ["tools"],
        "pytest_add_cli_args": ["-m", "not process and not nightly and not chaos"],
        "pytest_add_cli_args_test_selection": list(tests),
        "timeout_multiplier": 4,
        "use_git_change_detection": False,
    }
    lines = [f"{name} = {json.dumps(value)}" for name, value in settings.items()]
    project = (ROOT / "pyproject.toml").read_text()
    (COPY / "pyproject.toml").write_text("\n".join([project, "[tool.mutmut]", *lines, ""]))


def print_results() -> None:
    """Prints the difference of each survivor, and the functions that no test has run."""
    results = subprocess.check_output([*_MUTMUT, "results"], cwd=COPY, text=True)
    verdicts = dict(line.strip().split(": ") for line in results.splitlines())
    survivors = [name for name, verdict in verdicts.items() if verdict == "survived"]
    subprocess.run([sys.executable, "-c", _SHOW_SURVIVORS, *survivors], cwd=COPY, check=True)
    unreached = [name for name, verdict in verdicts.items() if verdict == "no tests"]
    for function in sorted({name.partition("__mutmut")[0] for name in unreached}):
        print(f"no test runs {function}")
    print(f"{len(survivors)} mutants survived, and no test reached {len(unreached)} others")


def main(arguments: Sequence[str]) -> int:
    """Returns the exit code: 0 even if mutants survive, and 2 for a usage error."""
    if len(arguments) < 2 or not (ROOT / arguments[0]).is_file():
        print("usage: make mutmut MODULE=kvstore/PATH.py TESTS='tests/PATH ...'", file=sys.stderr)
        return 2
    copy_checkout(arguments[0], arguments[1:])
    log = COPY / "log"
    print(f"mutmut writes its progress to {log.relative_to(ROOT)}", flush=True)
    with log.open("w") as output:
        command = [*_MUTMUT, "run", "--max-children", "1"]
        run = subprocess.run(command, cwd=COPY, stdout=output, stderr=output, check=False)
    if run.returncode:
        print(log.read_text()[-3000:], file=sys.stderr)
        return 1
    print_results()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
