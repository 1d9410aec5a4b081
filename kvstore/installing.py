"""Finds the command that installs packages for a Python, however kvstore itself was installed.

A plain `pip install` would miss the environments of uv and pipx, which have no `pip` in PATH.
"""

import os
import shlex
import shutil
import sys
from importlib.util import find_spec


def install_command(*requirements: str, python: str = "") -> str:
    """Returns a line for the shell that installs `requirements` for `python`, or for this one."""
    from subprocess import list2cmdline  # noqa: PLC0415 - only for errors

    join = list2cmdline if sys.platform == "win32" else shlex.join
    words = installer_for(python or sys.executable)
    first = f"{join([words[0], '-m', 'ensurepip'])} && " if needs_ensurepip(words) else ""
    return first + join([*words, *requirements])


def installer_for(python: str) -> list[str]:
    """Returns the words that install packages for `python`. See `needs_ensurepip`.

    Prefers the tool that has installed kvstore, because its settings name the user's index.
    """
    from importlib.metadata import distributions  # noqa: PLC0415 - slow to import

    is_by_uv = any(each.read_text("INSTALLER") == "uv" for each in distributions(name="kvstore"))
    if (is_by_uv or not _has_pip()) and (uv := find_uv()):
        return [uv, "pip", "install", "--python", python]
    if _has_pip() and python != sys.executable:
        return [sys.executable, "-m", "pip", "--python", python, "install"]
    return [python, "-m", "pip", "install"]


def needs_ensurepip(installer: list[str]) -> bool:
    """Returns whether `installer` works only after `python -m ensurepip`."""
    return is_pip(installer) and not _has_pip()


def is_pip(installer: list[str]) -> bool:
    """Returns whether `installer` runs pip, and not uv."""
    return installer[1] == "-m"


def find_uv() -> str | None:
    """Returns the path of uv, or None."""
    beside_python = os.path.join(os.path.dirname(sys.executable), "uv")
    return next(filter(None, map(shutil.which, (os.getenv("UV", ""), "uv", beside_python))), None)


def _has_pip() -> bool:
    return find_spec("pip") is not None
