"""A new user's first hour works outside the checkout, on Python 3.15, however kvstore is installed.

These tests download the newest dependencies, so they run only with `make test-installation`. CI
runs one case with the versions in the file that `INSTALLATION_CONSTRAINTS` names.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.cli.test_readme import ROOT, environment, follow_readme, run, start_cluster

__all__ = ["environment"]  # a fixture

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(not shutil.which("python3.15"), reason="needs python3.15"),
]

DATA = ROOT / "examples/debian-packages.jsonl.xz"
KEY = "debian/bookworm/bash"


def wheel(folder: Path) -> str:
    """Builds the source distribution, and the wheel from that."""
    command = [sys.executable, "-m", "build", "--installer", "uv", "--outdir", folder, ROOT]
    subprocess.run(command, check=True)
    (built,) = folder.glob("*.whl")
    return f"{built}[redis,http]"


def git_url(_folder: Path) -> str:
    """Returns the README's line for requirements.txt. It names the last commit, without
    uncommitted changes."""
    commit = subprocess.check_output(["git", "-C", ROOT, "rev-parse", "HEAD"], text=True)
    (line,) = (each for each in (ROOT / "README.md").read_text().splitlines() if " @ git+" in each)
    url = ROOT.as_uri().replace("://", "://localhost")  # older releases of pip demand a host
    line = line.replace("https://HOST/PATH/kvstore.git", url)
    return line.replace("COMMIT", commit.strip())


def pip(source: str, folder: Path, variables: dict[str, str]) -> Path:
    """Installs in a new virtual environment, and returns its folder of programs."""
    run("python3.15 -m venv venv", variables, folder)
    run(f"venv/bin/pip install --quiet '{source}' pytest", variables, folder)
    return folder / "venv/bin"


def uv_tool(source: str, folder: Path, variables: dict[str, str]) -> Path:
    """Installs as a tool of uv, and returns the folder of programs of its environment."""
    places = {"UV_TOOL_DIR": str(folder / "tools"), "UV_TOOL_BIN_DIR": str(folder / "bin")}
    run(f"uv tool install --python 3.15 --with pytest '{source}'", variables | places, folder)
    return folder / "tools/kvstore/bin"


@pytest.mark.parametrize("install", [pip, uv_tool])
@pytest.mark.parametrize("source", [wheel, git_url])
def test_a_new_installation_does_the_main_job(
    source: Callable[[Path], str],
    install: Callable[..., Path],
    environment: dict[str, str],
    tmp_path: Path,
) -> None:
    if constraints := os.environ.get("INSTALLATION_CONSTRAINTS"):
        environment["UV_CONSTRAINT"] = (ROOT / constraints).as_uri()
    environment.pop("PYTHONPATH", None)
    environment["XDG_CACHE_HOME"] = str(tmp_path / "cache")
    programs = install(source(tmp_path / "dist"), tmp_path, environment)
    environment |= {"PATH": f"{programs}:{environment['PATH']}", "PYTHONWARNINGS": "error"}
    (home := tmp_path / "home").mkdir()
    where = "python -c 'import kvstore.cluster, sys; print(kvstore.cluster.__file__, sys.version)'"
    file, version, *_ = run(where, environment, home).split()
    assert (file.startswith(str(programs.parent)), version[:5]) == (True, "3.15.")

    # Only the first start installs. From then on, any download would fail.
    first = run("kvstore local up --base-port 0 2>&1", environment | own_settings(home), home)
    assert not (home / "target").exists()
    assert f"Installing their packages once, in {tmp_path}/cache/kvstore/nodes-" in first
    assert "Installing" not in run("kvstore local down --delete-data 2>&1", environment, home)
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        environment["https_proxy"] = f"http://127.0.0.1:{refusing.getsockname()[1]}"
        environment |= {"PIP_NO_INDEX": "1", "UV_OFFLINE": "1", "UV_NO_CACHE": "1"}
        follow_readme(dict(environment), home)
        run("kvstore local down --delete-data", environment, home)
        survive_a_leader(dict(environment), home)
        run("kvstore chaos --duration 4 --faults kill --workload register", environment, home)
        run("kvstore simulate --seed 1 --profile calm", environment, home)


def own_settings(folder: Path) -> dict[str, str]:
    """Returns variables with settings of pip and uv that are not meant for the nodes' packages."""
    target = folder / "target"
    (folder / "pip.ini").write_text(f"[install]\ntarget = {target}\nrequire-hashes = true\n")
    (folder / "uv.toml").write_text(f'[pip]\ntarget = "{target}"\npython-version = "3.15"\n')
    variables = {"UV_COMPILE_BYTECODE": "0", "UV_REQUIRE_HASHES": "1"}  # either value can conflict
    return {"PIP_CONFIG_FILE": str(folder / "pip.ini"), **variables}


def survive_a_leader(environment: dict[str, str], folder: Path) -> None:
    """Imports real data, kills a key's leader, and reads the key and the stopped node's files."""
    start_cluster(environment, folder)
    run("kvstore local up --redis-port 0 --http-port 0", environment, folder)
    run(f"kvstore import '{DATA}'", environment, folder)
    leader = json.loads(run(f"kvstore --output json locate {KEY}", environment, folder))["leader"]
    run(f"kvstore local kill {leader}", environment, folder)
    assert "GNU Bourne Again SHell" in run(f"kvstore get {KEY}", environment, folder)
    data = f'"$XDG_STATE_HOME"/kvstore/local/{leader}/data'
    report = json.loads(run(f"kvstore --output json inspect {data}", environment, folder))
    assert (report["node"], report["damaged"]) == (leader, False)
    run("kvstore local down --delete-data", environment, folder)
