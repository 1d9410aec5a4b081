"""A Python without rocksdict runs its nodes on another, whose packages it installs once.

A fake installer links this environment's packages. tests/deploy/test_installation.py uses uv.
"""

import errno
import os
import re
import shlex
import signal
import stat
import subprocess
import sys
import sysconfig
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest

from kvstore import Client, LocalCluster, installing
from kvstore.cluster.levels import RELEASE
from kvstore.errors import ConfigurationError
from kvstore.local import ProcessState, node_python
from kvstore.local.node_python import VARIABLE, node_command, prepare_nodes
from tests.conftest import error_line

pytestmark = pytest.mark.process

LINK_PACKAGES = (
    f'echo "{sysconfig.get_path("purelib")}" >"${{1%/bin/*}}"/lib/python3.14/site-packages/a.pth'
)


def write_script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\nPATH={shlex.quote(os.defpath)}\n{text}\n")
    path.chmod(0o755)


def forget_interpreters():
    """Makes this process know as little as a new one."""
    node_python._checked.clear()
    node_python._cache_folders.cache_clear()


class Machine:
    """A machine whose Python lacks rocksdict, with Python 3.14 in PATH."""

    def __init__(self, folder):
        self.folder, self.bin, self.cache = folder, folder / "bin", folder / "cache/kvstore"
        self.installer_does(LINK_PACKAGES)
        (self.bin / "python3.14").symlink_to(os.path.realpath(sys.executable))

    def installer_does(self, script):
        write_script(self.bin / "installer", f'echo "$*" >>"{self.folder}/calls"\n{script}')

    @property
    def installations(self):
        calls = self.folder / "calls"
        return calls.read_text().splitlines() if calls.exists() else []

    @property
    def environments(self):
        return sorted(self.folder.rglob("nodes-????????????"))


@pytest.fixture
def machine(tmp_path, monkeypatch):
    machine = Machine(tmp_path / "a machine")
    installer = str(machine.bin / "installer")
    monkeypatch.setattr(node_python, "find_spec", lambda name: name != "rocksdict" or None)
    monkeypatch.setattr(node_python, "installer_for", lambda python: [installer, python])
    monkeypatch.setattr(node_python, "_IMPORT_NODE", f"{node_python._LOAD} import rocksdict")
    monkeypatch.setattr(node_python.tempfile, "tempdir", str(machine.folder))
    monkeypatch.setattr(sys, "executable", str(machine.bin / "own-python"))
    (machine.bin / "own-python").symlink_to(machine.bin / "python3.14")
    monkeypatch.setenv("XDG_CACHE_HOME", str(machine.cache.parent))
    monkeypatch.setenv("PATH", str(machine.bin))
    for name in (VARIABLE, "UV"):
        monkeypatch.delenv(name, raising=False)
    forget_interpreters()
    yield machine
    forget_interpreters()


def test_a_python_with_rocksdict_runs_its_own_nodes(monkeypatch, capsys):
    monkeypatch.setenv(VARIABLE, "/no/python")
    assert prepare_nodes() == node_command()[0] == sys.executable
    assert capsys.readouterr().err == ""


def test_only_the_first_use_installs_and_says_what_and_where(machine, capsys):
    python = prepare_nodes()
    (folder,) = machine.environments
    assert python == str(folder / "bin/python")
    assert re.search(f"once, in {folder}: .*rocksdict", capsys.readouterr().err)
    assert stat.S_IMODE(machine.cache.stat().st_mode) == 0o700
    assert "rocksdict<0.3.30,>=0.3.29" in machine.installations[0]

    forget_interpreters()
    assert prepare_nodes() == python
    assert (len(machine.installations), capsys.readouterr().err) == (1, "")


def test_nodes_run_the_callers_code_and_ignore_the_variables_of_its_python(machine, monkeypatch):
    (machine.folder / "argparse.py").write_text("raise SystemExit('for another Python')")
    monkeypatch.setenv("PYTHONPATH", str(machine.folder))
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    monkeypatch.setenv("PIP_TARGET", "the caller's")
    machine.installer_does(f'test -z "$PYTHONPATH$PIP_TARGET" && {LINK_PACKAGES}')
    package = machine.folder / "elsewhere/kvstore"
    package.mkdir(parents=True)
    (package / "__init__.py").touch()
    (package / "__main__.py").write_text("import argparse, sys; print(__file__, sys.argv[1:])")
    (package.parent / "argparse.py").write_text("raise SystemExit('beside the package')")
    monkeypatch.setattr(node_python, "_PACKAGE", package)

    printed = subprocess.check_output([*node_command(), "serve"], cwd=machine.folder, text=True)

    assert printed == f"{package}/__main__.py ['serve']\n"
    assert not (package / "__pycache__").exists()
    assert list(machine.environments[0].rglob("elsewhere/kvstore/__main__.*.pyc"))


def test_callers_that_start_together_install_once(machine):
    machine.installer_does(f"sleep 0.3; {LINK_PACKAGES}")
    with ThreadPoolExecutor() as threads:
        pythons = set(threads.map(lambda _: prepare_nodes(), range(3)))
    assert len(pythons) == len(machine.installations) == 1


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (f"{LINK_PACKAGES}; echo 'noise\nERROR: no network' >&2; exit 1", "(ERROR: no network)"),
        ("true", "the installer's settings keep it from cryptography"),
        ("echo 'error: in https://me:secret@host' >&2; exit 2", "(error: in https://host)"),
        ("echo 'error: at 1\n  |\n1 | url = secret' >&2; exit 2", "(error: at 1)"),
        ("echo 'WARNING: Retrying\nERROR: no version' >&2; exit 1", "cannot connect"),
    ],
)
def test_a_failed_installation_leaves_nothing_and_its_advice_works(
    machine, command, monkeypatch, script, reason
):
    machine.installer_does(script)
    failed = command("local", "up", "--data-dir", str(machine.folder / "cluster"))
    assert (failed.code, reason in failed.err) == (2, True), failed.err
    assert machine.environments == []
    assert not (machine.folder / "cluster").exists()

    _again, download, from_wheels = map(shlex.split, re.findall("`(.*?)`", failed.err))
    machine.installer_does(f'test "$PWD" = / && {LINK_PACKAGES}')  # away from a project's settings
    monkeypatch.chdir(machine.folder)
    Path(download[download.index("--dest") + 1]).mkdir()
    assert from_wheels[:3] == [sys.executable, "-m", "kvstore"]
    assert command(*from_wheels[3:]).out.decode() == f"{machine.environments[0]}/bin/python\n"
    wanted = " ".join(download[download.index("--dest") + 2 :])
    assert machine.installations[-1].endswith(
        f"--no-index --find-links={machine.folder}/wheels {wanted}"
    )


def test_ctrl_c_ends_all_processes_of_the_installer_and_leaves_nothing(machine):
    fifo = machine.folder / "fifo"
    os.mkfifo(fifo)
    machine.installer_does(f'sleep 600 >"{fifo}" &\nwait')

    def interrupt_and_await_the_end():
        with fifo.open() as held_by_the_child:
            signal.pthread_kill(main_thread, signal.SIGINT)
            return held_by_the_child.read()

    main_thread = threading.get_ident()
    with ThreadPoolExecutor() as threads:
        ended = threads.submit(interrupt_and_await_the_end)
        with pytest.raises(KeyboardInterrupt):
            prepare_nodes()
        assert ended.result(60) == ""
    assert machine.environments == []


def test_ctrl_c_just_as_a_program_starts_ends_that_program(monkeypatch):
    started = []

    class Interrupted(subprocess.Popen):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            started.append(self)
            signal.pthread_kill(threading.get_ident(), signal.SIGINT)

    monkeypatch.setattr(subprocess, "Popen", Interrupted)
    with pytest.raises(KeyboardInterrupt):
        node_python._run("sleep", "60")
    assert started[0].returncode == -signal.SIGKILL


@pytest.mark.parametrize("lost", ["ready", "bin/python3.14", "lib/python3.14/site-packages/a.pth"])
def test_an_unfinished_or_damaged_environment_is_built_again(machine, lost):
    prepare_nodes()
    (machine.environments[0] / lost).unlink()
    (machine.environments[0] / "half").touch()
    forget_interpreters()
    prepare_nodes()
    assert len(machine.installations) == 2
    assert not (machine.environments[0] / "half").exists()


def test_an_environment_that_has_lost_a_file_of_a_package_is_built_again(machine):
    own = '"${1%/bin/*}"/lib/python3.14/site-packages'
    machine.installer_does(f"""cd {own}; mkdir rich-99.dist-info; touch rich.py
        printf 'Name: rich\\nVersion: 99' >rich-99.dist-info/METADATA
        echo rich.py,, >rich-99.dist-info/RECORD; {LINK_PACKAGES}""")
    prepare_nodes()
    next(machine.environments[0].rglob("rich.py")).unlink()
    forget_interpreters()
    prepare_nodes()
    assert len(machine.installations) == 2


def test_the_overrides_of_a_project_do_not_decide_what_nodes_get(machine, monkeypatch):
    machine.installer_does(f'test "$PWD" != / || {LINK_PACKAGES}')
    monkeypatch.chdir(machine.folder)
    python = prepare_nodes()
    forget_interpreters()
    assert (prepare_nodes(), len(machine.installations)) == (python, 2)


def test_the_installer_keeps_the_lock_if_its_caller_is_killed(machine):
    machine.installer_does(f'ls -l /proc/$$/fd | grep -q "cache/kvstore$" && {LINK_PACKAGES}')
    assert prepare_nodes()


def test_a_probe_that_cannot_start_condemns_no_environment(machine, monkeypatch):
    prepare_nodes()
    forget_interpreters()
    monkeypatch.setattr(subprocess, "Popen", Mock(side_effect=OSError(errno.EMFILE, "too many")))
    with pytest.raises(OSError, match="too many"):
        prepare_nodes()
    assert (machine.environments[0] / "ready").exists()


@pytest.mark.parametrize("home", ["cannot be written", "is open to others"])
def test_the_temporary_directory_stands_in_for_an_unusable_cache(machine, home):
    if home == "cannot be written":
        machine.cache.parent.touch()
    else:
        prepare_nodes()
        machine.cache.chmod(0o777)
    substitute = machine.folder / f"kvstore-cache-{os.geteuid()}"
    assert Path(prepare_nodes()).is_relative_to(substitute)

    substitute.chmod(0o770)
    with pytest.raises(ConfigurationError, match="export XDG_CACHE_HOME="):
        prepare_nodes()


def test_a_process_keeps_its_cache_when_a_test_changes_the_variables(machine, monkeypatch):
    python = prepare_nodes()
    monkeypatch.setenv("XDG_CACHE_HOME", str(machine.folder / "other"))
    assert prepare_nodes() == python


def test_new_requirements_delete_only_environments_that_are_long_unused(machine, monkeypatch):
    def install(name, unused_days):
        monkeypatch.setattr(
            node_python, "_environment_name", lambda: f"nodes-{name.replace(' ', '_'):_>12}"
        )
        folder = Path(prepare_nodes()).parents[1]
        ages[folder] = time.time() - unused_days * 24 * 3600
        return folder

    ages = {}
    again = install("again", 31)
    recent, _old, running = install("recent", 29), install("old", 31), install("running", 31)
    program = f"{node_python._LOAD} print(flush=True); input()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(node_python._command(prepare_nodes(), program), **pipes) as node:
        node.stdout.readline()
        for folder, used_s in ages.items():
            os.utime(folder / "ready", (used_s, used_s))
        assert install("again", 0) == again
        new = install("new", 0)
        node.communicate(b"\n")
    assert set(machine.environments) == {again, recent, running, new}


def test_a_new_installation_deletes_the_bytecode_of_former_ones(machine, monkeypatch):
    bytecode = Path(prepare_nodes()).parents[1] / "bytecode"
    package = machine.folder / "new/kvstore"
    sources = machine.bin, machine.bin / "gone", package / "cli"
    (package / "cli").mkdir(parents=True)
    (package / "__init__.py").touch()
    monkeypatch.setattr(node_python, "_PACKAGE", package)
    for expected in ([True, False, False], [True, True, True]):  # only at the first use
        folders = [bytecode / each.relative_to("/") for each in sources]
        for each in folders:
            each.mkdir(parents=True, exist_ok=True)
        prepare_nodes()
        assert [each.exists() for each in folders] == expected


def test_a_shim_that_only_fails_does_not_hide_a_later_python(machine, monkeypatch):
    write_script(machine.folder / "shims/python3.14", "exit 127")
    monkeypatch.setenv("PATH", f"{machine.folder / 'shims'}:{machine.bin}")
    assert prepare_nodes()


@pytest.mark.parametrize("has_uv", [True, False])
@pytest.mark.parametrize("can_download", [True, False])
def test_uv_provides_a_missing_python(machine, capsys, has_uv, can_download):
    real = (machine.bin / "python3.14").readlink()
    (machine.bin / "python3.14").unlink()
    (machine.bin / "own-python").unlink()
    (machine.bin / "own-python").symlink_to(real)
    write_script(machine.bin / "conda", "")
    download = f'to="${{4#*=}}/cpython/bin"; mkdir -p "$to"; ln -s "{real}" "$to/python3.14"'
    uv = machine.folder / ("bin/uv" if has_uv else "uv")
    write_script(uv, f"test $2 = install || exit 2\n{download if can_download else 'exit 2'}")
    # Like pip, it leaves out the programs if the target has a folder for them already.
    copy = f'to="${{2#*=}}/bin"; test -d "$to" || {{ mkdir -p "$to"; cp "{uv}" "$to"; }}'
    machine.installer_does(f'case $* in *" uv") {copy};; *) {LINK_PACKAGES};; esac')
    if can_download:
        assert prepare_nodes()
    else:
        with pytest.raises(ConfigurationError, match=r"`conda create .* python=3\.14 && PATH="):
            prepare_nodes()
    said = capsys.readouterr().err
    assert ("installing uv in" in said, "downloading Python 3.14" in said) == (not has_uv, True)
    assert len(machine.environments) == can_download


@pytest.mark.parametrize(
    ("installed_by", "has_pip", "has_uv", "expected"),
    [
        ("pip", True, True, "own-python -m pip --python theirs install"),
        ("uv", True, True, "uv pip install --python theirs"),
        ("uv", True, False, "own-python -m pip --python theirs install"),
        ("pip", False, True, "uv pip install --python theirs"),
        ("uv", False, False, "theirs -m ensurepip && theirs -m pip install"),
    ],
)
def test_the_tool_that_knows_the_users_index_installs(
    machine, monkeypatch, installed_by, has_pip, has_uv, expected
):
    monkeypatch.setattr("importlib.metadata.PathDistribution.read_text", lambda *_: installed_by)
    monkeypatch.setattr(installing, "find_spec", lambda _name: has_pip or None)
    if has_uv:
        write_script(machine.bin / "uv", "")
    words = shlex.split(installing.install_command("a", python="theirs"))
    assert " ".join(words).removeprefix(f"{machine.bin}/") == f"{expected} a"


def test_a_named_interpreter_that_cannot_run_nodes_is_refused(machine, monkeypatch):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", machine.folder], check=True)
    write_script(machine.bin / "no-python", "echo hello")
    for name, problem in [
        ("mistyped", "No such file"),
        ("no-python", "it is no Python"),
        ("python", "lacks packages .* install .*'rocksdict<0.3.30,>=0.3.29'"),
    ]:
        monkeypatch.setenv(VARIABLE, name)
        with pytest.raises(ConfigurationError, match=f"{problem}.* `unset {VARIABLE}`"):
            prepare_nodes()
    assert (machine.installations, machine.cache.exists()) == ([], False)


def test_serve_and_inspect_never_install_but_name_the_command_that_does(machine, command):
    for words in (["serve"], ["inspect", str(machine.folder)]):
        (advice,) = re.findall("`(.*?)`", error_line(command(*words)))
        assert shlex.split(advice) == [sys.executable, "-m", "kvstore", "local", "prepare"]
    assert machine.installations == []


def test_only_commands_that_start_a_node_need_its_python(machine, command, monkeypatch):
    monkeypatch.setenv(VARIABLE, os.path.join(sys.prefix, "bin/python"))
    monkeypatch.setenv("KVSTORE_TIMEOUT", "30")
    with LocalCluster(1, partitions=1, data_dir=machine.folder / "cluster") as cluster:
        with Client(cluster.endpoints, timeout_s=30) as kv:
            assert [node.version for node in kv.status().nodes] == [RELEASE]
        monkeypatch.delenv(VARIABLE)
        machine.installer_does("exit 1")
        at = ("--data-dir", str(cluster.data_dir))
        for words in (["status"], ["logs", "n1"], ["up"], ["start", "n1"]):
            assert command("local", *words, *at).code == 0
        assert machine.installations == []
        for words in (["restart", "n1"], ["add"]):
            assert command("local", *words, *at).code == 2
        assert [each.state for each in cluster.status()] == [ProcessState.RUNNING]


def test_commands_that_start_no_node_import_no_rocksdict(tmp_path):
    program = """
import sys
sys.modules["rocksdict"] = None
import kvstore.cli.proof.chaos_run
from kvstore.cli.main import main
node = "--node-id n1 --listen 127.0.0.1:1 --initial-nodes n1=127.0.0.1:1 --data-dir data"
for line in ("serve --help", f"serve --check {node}", "simulate --seed 1 --profile calm"):
    assert main(line.split()) == 0, line
"""
    subprocess.run([sys.executable, "-c", program], cwd=tmp_path, check=True)
