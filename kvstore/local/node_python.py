"""Provides the Python that runs nodes, if this one has no build of rocksdict.

Nodes then run on Python 3.14, in a cached environment or on the interpreter that
KVSTORE_NODE_PYTHON names. That interpreter supplies only the dependencies. It loads kvstore from
the caller's own package, so both always run the same code, and all installations with the same
requirements share one environment. Gateways and backups need no rocksdict, and stay on the caller's
Python, with its extras.

Nothing here has any effect once rocksdict can be imported.
"""

from __future__ import annotations

import errno
import hashlib
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvstore.errors import ConfigurationError
from kvstore.installing import find_uv, install_command, installer_for, is_pip, needs_ensurepip
from kvstore.system.signals import ctrl_c_deferred

if TYPE_CHECKING:
    from packaging.requirements import Requirement

VARIABLE: Final = "KVSTORE_NODE_PYTHON"
_VERSION: Final = "3.14"
_WHY: Final = f"nodes need Python {_VERSION}, because rocksdict has no build for this Python"
_PACKAGE: Final = Path(__file__).absolute().parents[1]
_READY: Final = "ready"
"""The file that an environment gets last. Its time is that of the environment's last use."""
_BYTECODE: Final = "bytecode"
"""The folder for the nodes' bytecode, because the caller's package may be read-only."""
_UNUSED_S_MAX: Final = 30 * 24 * 3600
_STEP_S_MAX: Final = 20 * 60
_REASON_LENGTH_MAX: Final = 400
_NOT_FOR_INSTALLERS: Final = (
    *("PYTHON", "PIP_TARGET", "PIP_PREFIX", "PIP_ROOT", "PIP_USER"),
    "UV_REQUIRE_HASHES",
)
"""Prefixes of the variables that describe the caller's own environment."""

_LOAD: Final = (
    "import fcntl, importlib.util as u, os, runpy, sys;"
    " fcntl.flock(os.open(sys.prefix, os.O_RDONLY), fcntl.LOCK_SH);"
    " s = u.spec_from_file_location('kvstore', sys.argv.pop(1) + '/__init__.py');"
    " s.loader.exec_module(sys.modules.setdefault(s.name, u.module_from_spec(s)));"
)
"""Marks the environment as in use, and imports the package that the first argument names. The
package's parent must stay out of `sys.path`, because it holds libraries for another Python."""
_RUN: Final = f"{_LOAD} runpy.run_module('kvstore', run_name='__main__')"
_IMPORT_NODE: Final = (
    f"{_LOAD} import kvstore.cli.run, kvstore.cli.process.serve, kvstore.server.node.process,"
    " kvstore.server.storage.engine.read_only"
)
_PRINT_VERSIONS: Final = f"""
import csv, importlib.metadata as m, json, os, sys
assert sys.version.startswith("{_VERSION}."), "it is Python " + sys.version.split()[0]
assert sys.prefix != sys.base_prefix or any(m.distributions(name="rocksdict")), "it lacks rocksdict"
def is_whole(package):
    folder = package.locate_file("")
    files = [row[0] for row in csv.reader((package.read_text("RECORD") or "").splitlines())]
    code = [f for f in files if f.endswith((".py", ".so")) and not f.startswith(("..", "bin/"))]
    return sys.argv[1] == "named" or all(os.path.exists(f"{{folder}}/{{each}}") for each in code)
found = [(name, next(m.distributions(name=name), None)) for name in sys.argv[2:]]
print(json.dumps({{n: p.version for n, p in found if p and is_whole(p)}}))
"""
"""Prints the versions of packages. In a cache, a cleaner may have deleted some of their files."""
_PRINT_BASE: Final = f"""
import os, sys
assert sys.version.startswith("{_VERSION}.") and not sys.abiflags
print(os.path.realpath(sys._base_executable))
"""

_checked: Final[set[str]] = set()
"""The interpreters that this process has found to be complete."""


class _StepFailed(Exception):
    """A program has failed. The message is the end of its error output."""


def has_engine() -> bool:
    """Returns whether this process can import rocksdict."""
    return find_spec("rocksdict") is not None


def prepare_nodes(wheels: Path | None = None) -> str:
    """Returns the interpreter for nodes. The first call may install it, and says so on stderr.

    `wheels` is a folder to install from, instead of the package index. Raises ConfigurationError,
    and then leaves nothing installed.
    """
    if has_engine():
        return sys.executable
    if python := _find_ready():
        return python
    root = _writable_cache()
    with _locked(root) as lock:
        if python := _find_ready():  # another process has installed it meanwhile
            return python
        _delete_unused(root)
        return _Installation(root / _environment_name(), wheels, lock).run()


def node_command() -> list[str]:
    """Returns the words that stand for `kvstore` in a node's command. May install."""
    if has_engine():
        # -P keeps Python from importing from the current directory.
        return [sys.executable, "-P", "-m", "kvstore"]
    return _command(prepare_nodes(), _RUN)


def prepared_node_command() -> list[str]:
    """Returns `node_command`, but raises ConfigurationError instead of installing anything."""
    if not has_engine() and not _find_ready():
        raise ConfigurationError(
            f"{_WHY}. To install their packages in your cache, run `{_prepare_command()}`, and then"
            f" repeat this command. On a server, install kvstore with Python {_VERSION} instead"
        )
    return node_command()


def _command(python: str, program: str) -> list[str]:
    # -I ignores PYTHONPATH, PYTHONHOME and the like, which are meant for the caller's Python.
    bytecode = Path(python).parents[1] / _BYTECODE
    prefix = ["-X", f"pycache_prefix={bytecode}"] if bytecode.is_dir() else []
    return [python, "-I", *prefix, "-c", program, str(_PACKAGE)]


def _prepare_command() -> str:
    """Returns a command that works even if `kvstore` is not in PATH."""
    return f"{shlex.quote(sys.executable)} -m kvstore local prepare"


def _find_ready() -> str | None:
    """Returns the named interpreter, or else that of a complete environment in the cache."""
    if named := os.environ.get(VARIABLE):
        return _check_named(named)
    for root in filter(_is_private, _cache_folders()):
        folder = root / _environment_name()
        python = str(folder / "bin/python")
        with suppress(_StepFailed):
            if (folder / _READY).exists() and not _missing_packages(python):
                with suppress(OSError):  # a read-only cache still serves
                    (folder / _READY).touch()
                    _renew_bytecode(folder / _BYTECODE)
                return python
    return None


def _check_named(named: str) -> str:
    instead = f"or run `unset {VARIABLE}`, so that kvstore installs what nodes need"
    python = os.path.abspath(shutil.which(os.path.expanduser(named)) or named)
    try:
        missing = _missing_packages(python, is_named=True)
    except _StepFailed as problem:
        raise ConfigurationError(
            f"{VARIABLE} names {named}, which cannot run nodes ({problem}): name the interpreter of"
            f" an environment with Python {_VERSION} and kvstore's dependencies, {instead}"
        ) from None
    if missing:
        raise ConfigurationError(
            f"{VARIABLE} names {named}, which lacks packages that nodes need: run"
            f" `{install_command(*missing, python=python)}`, {instead}"
        )
    return python


def _missing_packages(python: str, *, is_named: bool = False) -> list[str]:
    """Returns the nodes' requirements that `python` does not meet. Raises _StepFailed."""
    if python in _checked and os.path.exists(python):
        return []
    requirements = _requirements_of("") if is_named else _requirements()
    names = [each.name for each in requirements]
    printed = _run(python, "-I", "-c", _PRINT_VERSIONS, "named" if is_named else "cached", *names)
    try:
        versions = json.loads(printed)
    except ValueError:
        raise _StepFailed("it is no Python") from None
    missing = [
        str(each)
        for each in requirements
        if each.name not in versions or not each.specifier.contains(versions[each.name], True)
    ]
    if not missing:
        _checked.add(python)
    return missing


@cache
def _requirements() -> Sequence[Requirement]:
    """Returns what a cached environment holds. Its nodes can export traces if the caller can."""
    from importlib.metadata import distributions  # noqa: PLC0415 - slow to import

    basic, traced = _requirements_of(""), _requirements_of("telemetry")
    has_extra = all(list(distributions(name=each.name)) for each in traced if each not in basic)
    return traced if has_extra else basic


@cache
def _requirements_of(extra: str) -> Sequence[Requirement]:
    """Returns kvstore's requirements on this machine with Python 3.14, without their markers."""
    from importlib.metadata import PackageNotFoundError, requires  # noqa: PLC0415 - slow to import

    from packaging.requirements import Requirement  # noqa: PLC0415

    try:
        declared = map(Requirement, requires("kvstore") or ())
    except PackageNotFoundError:
        install = install_command("--editable", str(_PACKAGE.parent))
        raise ConfigurationError(
            f"{_WHY}, and kvstore knows their packages only if it is installed: run `{install}`"
        ) from None
    there = {"python_version": _VERSION, "python_full_version": f"{_VERSION}.0", "extra": extra}
    needed = [each for each in declared if each.marker is None or each.marker.evaluate(there)]
    if "rocksdict" not in [each.name for each in needed]:
        raise ConfigurationError(
            "nodes need rocksdict, which has builds only for Linux and macOS on x86-64 and ARM64:"
            " run nodes on such a system, or build a wheel of rocksdict from its repository"
        )
    return [Requirement(f"{each.name}{each.specifier}") for each in needed]


def _environment_name() -> str:
    """Names an environment after its content. Machines of two kinds may share a home directory."""
    content = repr((os.uname().machine, sorted(map(str, _requirements()))))
    return f"nodes-{hashlib.sha256(content.encode()).hexdigest()[:12]}"


@cache
def _cache_folders() -> tuple[Path, ...]:
    """Returns the user's cache, and its substitute for a home directory that is read-only.

    They stay the same for the life of the process, because tests often change HOME.
    """
    bases = os.environ.get("XDG_CACHE_HOME", ""), os.path.expanduser("~/.cache")
    usual = [Path(each, "kvstore") for each in bases if os.path.isabs(each)]
    return (*usual[:1], Path(tempfile.gettempdir(), f"kvstore-cache-{os.geteuid()}"))


def _is_private(folder: Path) -> bool:
    """Returns whether `folder` exists, and nobody else can have put a program there."""
    try:
        link, target = folder.lstat(), folder.stat()
    except OSError:
        return False
    return link.st_uid == target.st_uid == os.geteuid() and not target.st_mode & 0o022


def _writable_cache() -> Path:
    for root in _cache_folders():
        with suppress(OSError):
            # sudo may keep HOME, and a folder of root's would then lock its user out.
            parent = next(each for each in root.parents if each.exists())
            if os.geteuid() or not parent.stat().st_uid:
                root.mkdir(0o700, parents=True, exist_ok=True)
        if _is_private(root) and os.access(root, os.W_OK):
            return root
        _say(f"{root} cannot be used, because it is read-only, or not this user's alone")
    raise ConfigurationError(
        f"{_WHY}, and their packages need a folder that only you can write to, which is not so for"
        f" {' or '.join(map(str, _cache_folders()))}: name another with"
        ' `export XDG_CACHE_HOME="$PWD/.cache"`'
    )


@contextmanager
def _locked(folder: Path, *, wait: bool = True) -> Iterator[int]:
    """Locks `folder`, and yields the lock's descriptor. Without `wait`, may raise OSError."""
    import fcntl  # noqa: PLC0415 - not on Windows

    descriptor = os.open(folder, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if not wait:
                raise
            _say(f"waiting for another process, which installs the nodes' packages in {folder}")
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield descriptor
    finally:
        os.close(descriptor)


def _delete_unused(root: Path) -> None:
    """Deletes the environments that are unfinished or long unused, unless a node runs in one."""
    for folder in root.glob("nodes-*"):
        ready = folder / _READY
        with suppress(OSError), _locked(folder, wait=False):
            if not ready.exists() or time.time() - ready.stat().st_mtime > _UNUSED_S_MAX:
                _delete(folder)


def _delete(environment: Path) -> None:
    with suppress(OSError):
        (environment / _READY).unlink()  # first, in case the rest is interrupted
    shutil.rmtree(environment, ignore_errors=True)


def _renew_bytecode(bytecode: Path) -> None:
    """If this installation is new, deletes the bytecode of its predecessor, and of those that no
    longer exist. Python's own check would miss a change that keeps a file's size and time."""
    own = bytecode / _PACKAGE.relative_to("/")
    stamp = own / f"installed-{(_PACKAGE / '__init__.py').stat().st_ctime_ns}"
    if stamp.exists():
        return
    shutil.rmtree(own, ignore_errors=True)
    own.mkdir(parents=True, exist_ok=True)
    stamp.touch()
    for parent, names, _files in bytecode.walk():
        for name in names:
            if not Path("/", parent.relative_to(bytecode), name).exists():
                shutil.rmtree(parent / name, ignore_errors=True)


class _Installation:
    """Builds one environment. Everything that it downloads, Python too, stays in `folder`."""

    def __init__(self, folder: Path, wheels: Path | None, lock: int) -> None:
        self._folder = folder
        self._python = str(folder / "bin/python")
        self._source = [] if wheels is None else ["--no-index", f"--find-links={wheels.absolute()}"]
        self._lock = lock

    def run(self) -> str:
        """Installs, and returns the interpreter. Deletes the folder after an error or Ctrl-C."""
        names = ", ".join(dict.fromkeys(each.name for each in _requirements()))
        _say(f"{_WHY}. Installing their packages once, in {self._folder}: {names}")
        _delete(self._folder)
        try:
            self._folder.mkdir()
            self._create_environment()
            self._install_packages()
            (self._folder / _READY).touch()
        except BaseException:
            _delete(self._folder)
            raise
        return self._python

    def _create_environment(self) -> None:
        try:
            base = _python_in_path() or self._python_from_uv()
            self._run(base, "-I", "-m", "venv", "--without-pip", str(self._folder))
        except _StepFailed as problem:
            raise ConfigurationError(
                f"{_WHY}. None is in PATH, and uv could not provide one ({problem})."
                f" {_advice_for_python()}"
            ) from None

    def _python_from_uv(self) -> str:
        if not (uv := find_uv()):
            _say(f"installing uv in {self._folder}, to get Python {_VERSION}")
            tools = self._folder / "uv"
            self._run(sys.executable, "-m", "venv", "--without-pip", str(tools))
            self._install(tools, tools / "packages", "uv")
            uv = str(tools / "packages/bin/uv")
        with suppress(_StepFailed):
            return self._run(uv, "python", "find", "--no-project", "--system", f"{_VERSION}+gil")
        _say(f"downloading Python {_VERSION} with uv, into {self._folder}")
        target = self._folder / "python"
        self._run(uv, "python", "install", "--no-bin", f"--install-dir={target}", _VERSION)
        return str(max(target.glob(f"*/bin/python{_VERSION}"), default=target))

    def _install_packages(self) -> None:
        wanted = list(map(str, _requirements()))
        try:
            target = self._folder / f"lib/python{_VERSION}/site-packages"
            self._install(self._folder, target, *wanted)
            if _missing_packages(self._python):  # uv has applied the overrides of a project
                self._install(self._folder, target, *wanted, cwd="/")
            if missing := _missing_packages(self._python):
                raise _StepFailed(f"the installer's settings keep it from {', '.join(missing)}")
            _renew_bytecode(self._folder / _BYTECODE)
            # This proves the result, and compiles what a node imports.
            self._run(*_command(self._python, _IMPORT_NODE))
        except _StepFailed as problem:
            download = f"download --python-version {_VERSION} --only-binary :all: --dest wheels"
            raise ConfigurationError(
                f"the nodes' packages for Python {_VERSION} could not be installed ({problem})."
                " Check the connection to the package index, and the settings of pip or uv, and"
                f" run `{_prepare_command()}`. Or run"
                f" `python3 -m pip {download} {shlex.join(wanted)}` on a similar machine that"
                " reaches an index, copy the folder wheels here, and run"
                f" `{_prepare_command()} --wheels wheels`"
            ) from None

    def _install(
        self, environment: Path, target: Path, *wanted: str, cwd: str | None = None
    ) -> None:
        python = str(environment / "bin/python")
        with suppress(FileNotFoundError):  # it may name a private index
            shutil.copy(Path(sys.prefix, "pip.conf"), environment)
        installer = installer_for(python)
        if needs_ensurepip(installer):
            self._run(python, "-m", "ensurepip")
        # These options override the user's settings, which are meant for another environment.
        options = [f"--target={target}", "--only-binary=:all:"]
        if is_pip(installer):
            options += ["--no-user", "--no-input", "--no-compile"]
        else:
            options += [f"--python-version={_VERSION}", "--no-require-hashes"]
        # A project's settings matter only for its index.
        self._run(*installer, *options, *self._source, *wanted, cwd="/" if self._source else cwd)

    def _run(self, *command: str, cwd: str | None = None) -> str:
        # If this process is killed, the program keeps the lock until it has stopped writing.
        return _run(*command, lock=self._lock, cwd=cwd)


def _python_in_path() -> str | None:
    """Returns a Python 3.14. Each candidate is run, because pyenv has shims that only fail."""
    for name in (f"python{_VERSION}", "python3"):
        for folder in filter(os.path.isabs, dict.fromkeys(os.get_exec_path())):
            with suppress(_StepFailed):
                return _run(os.path.join(folder, name), "-I", "-c", _PRINT_BASE)
    return None


def _advice_for_python() -> str:
    """Returns commands that install Python 3.14 with the programs that this machine has."""
    prepare = _prepare_command()
    prefix = f'"$PWD/python-{_VERSION}"'
    by_conda = (
        f"create --yes --prefix {prefix} --override-channels --channel conda-forge"
        f' python={_VERSION} && PATH="$PATH":{prefix}/bin {prepare}'
    )
    ways = {
        "brew": f"install python@{_VERSION} && {prepare}",
        "dnf": f"install python{_VERSION} && {prepare}",
        "micromamba": by_conda,
        "conda": by_conda,
        "pyenv": f"install --skip-existing {_VERSION} && PYENV_VERSION={_VERSION} {prepare}",
    }
    sudo = {"dnf": "sudo " if os.geteuid() else ""}
    usable = [f"`{sudo.get(name, '')}{name} {ways[name]}`" for name in ways if shutil.which(name)]
    other = " or ".join(usable[:2])
    instead = f"run {other}" if other else f"install python{_VERSION} with a package manager first"
    return f"With a connection to the package index and to GitHub, run `{prepare}`. Or {instead}"


def _run(*command: str, lock: int | None = None, cwd: str | None = None) -> str:
    """Returns the output of `command`. Raises _StepFailed. Leaves none of its processes behind."""
    variables = {k: v for k, v in os.environ.items() if not k.startswith(_NOT_FOR_INSTALLERS)}
    variables["PIP_REQUIRE_HASHES"] = "0"  # pip has no option that overrides its settings file
    if not os.access(_cache_folders()[0], os.W_OK):
        variables["UV_NO_CACHE"] = "1"  # unlike pip, uv fails if its cache is read-only
    with ExitStack() as stack:
        try:
            with ctrl_c_deferred():  # until the process is sure to be ended
                process = subprocess.Popen(  # noqa: S603 - interpreters and installers
                    command,
                    cwd=cwd,
                    env=variables,
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.PIPE,
                    stderr=subprocess.PIPE,
                    text=True,
                    errors="replace",
                    pass_fds=() if lock is None else (lock,),
                    start_new_session=True,
                )
                stack.callback(_kill_if_running, stack.enter_context(process))
        except OSError as problem:
            if problem.errno not in (errno.ENOENT, errno.ENOTDIR, errno.EACCES, errno.ENOEXEC):
                raise  # this says nothing about the program
            raise _StepFailed(problem.strerror) from None
        try:
            output, errors = process.communicate(timeout=_STEP_S_MAX)
        except subprocess.TimeoutExpired:
            raise _StepFailed(f"it took more than {_STEP_S_MAX // 60} minutes") from None
    if process.returncode:
        raise _StepFailed(_reason(errors) or f"exit code {process.returncode}")
    return output.strip()


def _kill_if_running(process: subprocess.Popen[str]) -> None:
    if process.returncode is None:
        os.killpg(process.pid, signal.SIGKILL)  # pip works in a second process
        process.wait()


def _reason(errors: str) -> str:
    """Returns the lines of a program's error output that say why it has failed."""
    # A password may be in a URL, or in the line of a settings file that uv quotes.
    without_logins = re.sub(r"(?m)(?<=://)\S*@|^ *\d* *\|.*", "", errors)
    lines = [line.strip() for line in without_logins.splitlines() if line.strip()]
    if "Traceback (most recent call last):" in lines:
        return lines[-1].removeprefix("AssertionError: ")
    if any(line.startswith("WARNING: Retrying") for line in lines[-3:]):
        return "pip cannot connect to its index"  # its error would claim that no version matches
    starts = [at for at, line in enumerate(lines) if line.lower().startswith(("error", "×"))]
    said = lines[max(starts, default=-1) :]
    if len(" ".join(said)) > _REASON_LENGTH_MAX:
        said = [said[0], said[-1]]  # uv names the first cause last
    return textwrap.shorten(" ".join(dict.fromkeys(said)), _REASON_LENGTH_MAX)


def _say(message: str) -> None:
    print(f"kvstore: {message}", file=sys.stderr, flush=True)  # noqa: T201 - no log is set up
