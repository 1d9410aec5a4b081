"""Things that differ from one machine to another: home directory, event loop, installed form.

Works on every system, also where nodes do not.
"""

from __future__ import annotations

import os
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvstore.errors import ConfigurationError

if TYPE_CHECKING:
    import asyncio


def new_event_loop() -> asyncio.AbstractEventLoop:
    """uvloop's, which is the faster one; Python's own where uvloop has no build, as on Windows."""
    try:
        import uvloop  # noqa: PLC0415 - not there on every system
    except ImportError:
        import asyncio  # noqa: PLC0415 - takes long, and most who come here need no loop

        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


COMPILED: Final = "compiled"
INTERPRETED: Final = "interpreted"

_ONE_OF_THEM: Final = "kvstore.cluster.ids"
"""A module that is compiled where any is."""


def installed_form() -> str:
    """COMPILED or INTERPRETED."""
    found = find_spec(_ONE_OF_THEM)
    is_source = found is not None and (found.origin or "").endswith(".py")
    return INTERPRETED if is_source else COMPILED


_HOME: Final = ("~", "$HOME", "${HOME}")


def home_folder() -> Path:
    """The home directory; raises ConfigurationError where there is none."""
    try:
        return Path.home()
    except RuntimeError:
        raise ConfigurationError(
            "this user has no home directory: set HOME, or name a folder with --data-dir"
        ) from None


def with_home(path: Path) -> Path:
    """`path` with the home directory in the place of a leading ~ or $HOME. No shell replaces them
    in a file, nor ~ in `--data-dir=~/data`. A folder of that very name is meant itself."""
    first = path.parts[0] if path.parts else ""
    if not first.startswith(("~", "$")) or os.path.exists(path):
        return path
    if first in _HOME:
        return home_folder().joinpath(*path.parts[1:])
    try:
        return path.expanduser()
    except RuntimeError:
        raise ConfigurationError(f"{path}: there is no user {first[1:]}") from None
