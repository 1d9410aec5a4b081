"""JSON that commands print keeps the fields that scripts rely on.

`python -m tests.compat.test_json_output` prints the fields of the `kvstore` on the PATH, for
output.json in the folder of the last release.
"""

import contextlib
import json
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from kvstore import LocalCluster
from tests.compat.released import RELEASES
from tests.conftest import Command

NAMED_BY_DATA = (".applied", ".faults", ".lag", ".operations")
SAMPLED = (".keys[]", ".hot_keys[]", ".notes[]")
"""Lists that are empty in some runs. Only then may the fields of their items be missing."""
HISTORY = (
    '{"client":1,"op":"put","key":"a","input":"1","expected":null,"output":null,"applied":null,'
    '"invoked_ns":1,"returned_ns":2,"outcome":"ok"}\n'
)
LINES = (
    "put compat/a 1 --receipt",
    "put compat/a 2 --previous",
    "get compat/a --receipt",
    "increment compat/n",
    "append compat/a x",
    "touch compat/a --ttl 1h",
    "ttl compat/a",
    "get compat/a compat/n",
    "watch --prefix compat/ --snapshot --previous --limit 1",
    "txn --then 'put {compat/}x 1' --then 'get {compat/}x' --then 'increment {compat/}x'",
    "scan --prefix compat/",
    "count --prefix compat/",
    "status",
    "locate compat/a",
    "explain compat/a",
    "health",
    "scrub --partition 0",
    "nodes",
    "hot",
    "top --once --interval 0.2",
    "leaders gather n1",
    "leaders spread",
    "bench put --seconds 0.1 --warm-up 0 --keys 10 --callers 2",
    "export compat.jsonl --prefix compat/",
    "import compat.jsonl",
    "backup compat.backup",
    "restore --check compat.backup",
    "delete compat/a --previous",
    "delete-range --prefix compat/",
    "role set app --read app/ --write app/",
    "user add ada",
    "user grant ada app",
    "user token ada",
    "user list",
    "role list",
    "user revoke ada app",
    "user remove ada",
    "role remove app",
    "rebalance pause",
    "rebalance status",
    "rebalance resume",
    "local up --data-dir cluster",
    "local add n4 --data-dir cluster",
    "local status --data-dir cluster",
    "node drain n4 --dry-run",
    "node drain n4",
    "node undrain n4",
    "local down --data-dir cluster",
    "inspect cluster/n1/data",
    "certs create certs --nodes n1 --users ada",
    "verify history.jsonl",
    "simulate --seed 1",
)


def fields(value: object, path: str = "") -> Iterator[str]:
    """Yields the paths of all fields, except those whose names are data."""
    if isinstance(value, dict):
        for name, inner in value.items():
            if not path.endswith(NAMED_BY_DATA):
                yield from fields(inner, f"{path}.{name}")
    elif isinstance(value, list):
        for inner in value:
            yield from fields(inner, f"{path}[]")
    yield path


def printed(run: Callable[[list[str]], bytes]) -> dict[str, list[str]]:
    """The fields that each of LINES prints, on a new cluster in the current directory."""
    Path("history.jsonl").write_text(HISTORY)
    found: dict[str, list[str]] = {}
    with pytest.MonkeyPatch.context() as patch:
        up = run(
            shlex.split("local up --data-dir cluster --base-port 0 --partitions 4 --output json")
        )
        try:
            patch.setenv("KVSTORE_ENDPOINTS", json.loads(up)["endpoints"])
            patch.setenv("KVSTORE_TIMEOUT", "60")
            for line in LINES:
                objects = map(json.loads, run(shlex.split(f"{line} --output json")).splitlines())
                found[line] = sorted({path for each in objects for path in fields(each) if path})
        finally:
            LocalCluster.attach("cluster").down()
    return found


def _is_in_empty_sample(path: str, now: list[str]) -> bool:
    return any(path.startswith(items) and items not in now for items in SAMPLED)


@pytest.mark.process
@pytest.mark.smoke
def test_no_json_output_field_of_the_last_release_is_removed(
    command: Command, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def run(words: list[str]) -> bytes:
        finished = command(*words)
        # Exit code 1 says that the cluster has not settled yet; the fields are the same.
        codes = (0, 1) if words[:2] == ["rebalance", "status"] else (0,)
        assert finished.code in codes, (words, finished.err)
        return finished.out

    monkeypatch.chdir(tmp_path)
    now = printed(run)
    gone = [
        f"{line}: {path}"
        for line, paths in RELEASES[-1].read("output").items()
        for path in paths
        if path not in now[line] and not _is_in_empty_sample(path, now[line])
    ]
    assert gone == []


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        found = printed(lambda words: subprocess.check_output(("kvstore", *words)))
    lines = (f" {json.dumps(line)}: {json.dumps(paths)}" for line, paths in found.items())
    sys.stdout.write("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    main()
