"""Builds load generators in Go, with the etcd and gRPC libraries that Debian packages."""

import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

_LIBRARY: Final = Path(os.environ.get("KVSTORE_BENCH_GOPATH", "/usr/share/gocode"))
BUILD: Final = Path(__file__).parents[1] / ".build"
"""The build directory, which git ignores."""


def missing_packages() -> list[str]:
    """Returns the required Debian packages that are not installed."""
    needs = {
        "etcd-server": shutil.which("etcd") is not None,
        "golang-go": shutil.which("go") is not None,
        "golang-etcd-server-dev": (_LIBRARY / "src/go.etcd.io/etcd/clientv3").is_dir(),
    }
    return [package for package, is_there in needs.items() if not is_there]


def require_packages() -> None:
    """Raises SystemExit, with the command that installs them, if Debian packages are missing."""
    if missing := " ".join(missing_packages()):
        raise SystemExit(f"missing Debian packages: {missing} (apt-get install {missing})")


def build(folder: Path = Path(__file__).parent) -> Path:
    """Returns the program in `folder`, rebuilt if it has changed. Raises CalledProcessError."""
    sources = tuple(folder.glob("*.go"))
    program = BUILD / f"{folder.name}-load"
    if program.exists() and program.stat().st_mtime > max(map(os.path.getmtime, sources)):
        return program
    package = BUILD / "src" / program.name
    package.mkdir(parents=True, exist_ok=True)
    for source in sources:
        shutil.copy(source, package)
    environment = os.environ | {
        "GO111MODULE": "off",
        "GOPATH": f"{BUILD}:{_LIBRARY}",
        "GOCACHE": str(BUILD / "cache"),
        "GOFLAGS": "",
    }
    line = ("go", "build", "-o", str(program), ".")
    subprocess.run(line, cwd=package, env=environment, check=True)
    return program


def require_recent_etcd() -> str:
    """Returns the version of the etcd server. Raises SystemExit unless it is 3.5 or later."""
    advice = "put etcd 3.5 or later on the PATH (benchmarks/README.md, Compared with etcd)"
    if shutil.which("etcd") is None:
        raise SystemExit(f"etcd is missing: {advice}")
    version = etcd_version()
    if tuple(map(int, version.split(".")[:2])) < (3, 5):
        raise SystemExit(f"etcd {version} is too old for a fair comparison: {advice}")
    return version


def etcd_version() -> str:
    """Returns the version of the etcd server."""
    finished = subprocess.run(("etcd", "--version"), capture_output=True, text=True, check=True)
    return finished.stdout.splitlines()[0].rpartition(" ")[2]
