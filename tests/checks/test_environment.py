"""How `make` chooses a Python and prepares `.venv`. A fake pip records what it should install."""

import os
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.checkouts import write

ROOT = Path(__file__).parents[2]
REAL = shlex.quote(sys.executable)
PIP = "import sys\nif __name__ == '__main__': print('installed', sys.argv[-1])"

pytestmark = pytest.mark.process


def add_python(path: Path, version: tuple[int, int] | None = None, prefix: str = "") -> None:
    """Wraps the real interpreter, which reports `version` and `prefix`, and installs no pip."""
    pretend = f"import sys; sys.version_info = {version}; " if version else ""
    pretend += f"import sys; sys.base_prefix = '{prefix}'; " if prefix else ""
    path.unlink(missing_ok=True)
    path.write_text(f"""#!/bin/sh
        case $1 in
        -c) exec {REAL} -c "{pretend}$2";;
        -m) exec {REAL} "$@" --without-pip;;
        esac""")
    path.chmod(0o755)


@pytest.fixture(name="tree")
def _tree(tmp_path: Path) -> Path:
    tree = tmp_path / "my checkout"
    write(tree, {"pyproject.toml": "", "constraints.txt": "", "pip.py": PIP})
    for folder in ("bin", "cluster", "kvstore", "tools"):
        (tree / folder).mkdir()
    for file in ("Makefile", "tools/create_venv.sh"):
        shutil.copy(ROOT / file, tree / file)
    for program in ("make", "find", "touch", "rm"):
        (tree / "bin" / program).symlink_to(shutil.which(program))
    add_python(tree / "bin/python3")
    return tree


def make(tree: Path, *arguments: str, target: str = ".ready-test", code: int = 0) -> str:
    done = subprocess.run(
        ["make", f".venv/{target}", *arguments],
        cwd=tree,
        env={"PATH": str(tree / "bin")},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def test_each_set_of_packages_is_installed_once(tree: Path) -> None:
    assert make(tree).count("installed") == 1
    assert "installed" not in make(tree, "PYTHON=python3") + make(tree, target=".ready")
    assert "installed dev" in make(tree, target=".ready-dev")
    assert "installed" not in make(tree) + make(tree, target=".ready-dev")


@pytest.mark.parametrize("version", [(3, 13), (3, 15)])
def test_an_unsupported_python_is_never_used(tree: Path, version: tuple[int, int]) -> None:
    add_python(tree / "bin/python3", version)
    assert "brew install python@3.14" in make(tree, code=2)
    add_python(tree / "bin/python3.14")
    assert "Python 3.14, but python3 is not one" in make(tree, "PYTHON=python3", code=2)
    assert not (tree / ".venv").exists()
    assert not (tree / "build/uv").exists()
    assert "installed test" in make(tree)


@pytest.mark.parametrize("can_download", [True, False])
def test_a_missing_python_comes_from_uv(tree: Path, can_download: bool) -> None:
    add_python(tree / "bin/python3", (3, 15))
    add_python(tree / "downloaded")
    (tree / "bin/uv").write_text(f"""#!/bin/sh
        case $2 in
        install) {"touch has-python" if can_download else "exit 2"};;
        find) test -n "$UV_PYTHON_INSTALL_DIR" -a -e has-python && echo "$PWD/downloaded";;
        esac""")
    (tree / "bin/uv").chmod(0o755)
    output = make(tree, code=0 if can_download else 2)
    assert "downloading Python 3.14 with uv, into build/python" in output
    assert ("installed test" in output) == (tree / ".venv").exists() == can_download


def test_a_changed_lock_is_installed(tree: Path) -> None:
    make(tree)
    os.utime(tree / "constraints.txt", (time.time() + 9, time.time() + 9))
    assert "--constraint constraints.txt" in make(tree)


def test_a_python_without_ensurepip_is_refused_with_debians_package(tree: Path) -> None:
    write(tree, {"ensurepip.py": "raise ImportError"})
    assert "apt install python3.14-venv" in make(tree, code=2)
    assert not (tree / ".venv").exists()


def test_a_working_environment_is_replaced_only_if_another_python_is_named(tree: Path) -> None:
    make(tree, target=".ready-dev")
    add_python(tree / ".venv/bin/python", prefix="/another/installation")
    make(tree)
    make(tree, "PYTHON=mistyped", code=2)
    assert (tree / ".venv/.ready-dev").exists()
    assert "installed test" in make(tree, f"PYTHON={tree}/bin/python3")
    assert not (tree / ".venv/.ready-dev").exists()


def test_an_environment_without_a_usable_python_is_replaced_only_on_request(tree: Path) -> None:
    make(tree)
    add_python(tree / ".venv/bin/python", (3, 15))
    assert "again with PYTHON=python3" in make(tree, code=2)
    (tree / ".venv/bin/python").unlink()
    assert "again with PYTHON=python3" in make(tree, code=2)
    assert (tree / ".venv/.ready").exists()
    assert "installed test" in make(tree, "PYTHON=python3")


def test_a_failed_installation_is_repeated(tree: Path) -> None:
    write(tree, {"pip.py": f"{PIP}; sys.exit(1)"})
    make(tree, code=2)
    write(tree, {"pip.py": PIP})
    assert "installed test" in make(tree)


def test_an_environment_without_pip_gets_it_and_keeps_its_files(tree: Path) -> None:
    make(tree)
    (tree / "pip.py").unlink()
    make(tree, target="pyvenv.cfg")
    assert (tree / ".venv/bin/pip").exists()
    assert (tree / ".venv/.ready").exists()
