"""Writes constraints.txt, with the newest allowed version of each package that contributors use.

    python -m tools.lock_packages

The file names no index, unlike uv.lock and pylock.toml, so it works with any mirror. It holds for
all platforms, and for Python 3.14 and later.
"""

import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
FILE: Final = ROOT / "constraints.txt"
HEADER: Final = "# The versions that contributors and CI install. `make lock` renews this file.\n"
NOT_LOCKED: Final = ("cryptography>=46,<49;",)
"""This bound is for Intel Macs, and uv would hold all other platforms back to it too."""


def requirements() -> list[str]:
    """Returns the requirements of the package, its extras and all groups."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    lists = (
        settings["project"]["dependencies"],
        *settings["project"]["optional-dependencies"].values(),
        *settings["dependency-groups"].values(),
    )
    return [each for listed in lists for each in listed if isinstance(each, str)]


def main() -> int:
    """Resolves the requirements, and returns uv's exit code. A failure leaves the file as it is."""
    options = ("--quiet", "--universal", "--python-version=3.14", "--no-header", "--no-annotate")
    resolved = subprocess.run(
        (sys.executable, "-m", "uv", "pip", "compile", *options, "-"),
        input="\n".join(each for each in requirements() if not each.startswith(NOT_LOCKED)),
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    if not resolved.returncode:
        FILE.write_text(HEADER + resolved.stdout)
    return resolved.returncode


if __name__ == "__main__":
    sys.exit(main())
