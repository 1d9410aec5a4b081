"""Describes the hardware and software on which a benchmark runs."""

import os
import platform
import subprocess
import sysconfig
import tempfile
import time
from importlib.metadata import version
from pathlib import Path

from kvstore.system.machine import installed_build


def machine_info(folder: Path | None = None) -> dict[str, object]:
    """Returns the hardware, the versions, and the file system of `folder` (default: temp files)."""
    folder = folder or Path(tempfile.gettempdir())
    return {
        "when": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "cpu": cpu(),
        "cores": os.cpu_count(),
        "memory_gib": round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30, 1),
        "kernel": platform.release(),
        "file_system": file_system(folder),
        "load_before": os.getloadavg()[0],
        "python": platform.python_version() + _build(),
        "grpcio": version("grpcio"),
        "rocksdict": version("rocksdict"),
        "kvstore": f"{revision()}, {installed_build()}",
    }


def _build() -> str:
    """Returns ", optimized" for an optimized interpreter, which is up to 1.5 times as fast."""
    options = sysconfig.get_config_var("CONFIG_ARGS") or ""
    return ", optimized" if "--enable-optimizations" in options else ""


def cpu() -> str:
    """Returns the CPU's model name."""
    for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
        name, _, value = line.partition(":")
        if name.strip() == "model name":
            return value.strip()
    return platform.machine()


def file_system(folder: Path) -> str:
    """Returns the type of the file system that holds `folder`."""
    folder = folder or Path(tempfile.gettempdir())
    best, kind = "", "unknown"
    place = str(folder.resolve())
    for line in Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines():
        _device, where, type_, *_ = line.split()
        inside = place == where or place.startswith(where.rstrip("/") + "/")
        if inside and len(where) >= len(best):
            best, kind = where, type_
    return kind


def revision() -> str:
    """Returns the current commit, with "-dirty" if files other than results have changed.

    Outside a git repository, returns the package version.
    """
    here = Path(__file__).parents[1]
    try:
        commit = _git(here, "describe", "--always")
        changes = _git(here, "status", "--porcelain", "--", ":/", ":(exclude)results")
    except OSError, subprocess.CalledProcessError:
        return version("kvstore")
    return f"{commit}-dirty" if changes else commit


def _git(folder: Path, *words: str) -> str:
    line = ("git", "-C", str(folder), *words)
    return subprocess.run(line, capture_output=True, text=True, check=True).stdout.strip()
