"""What differs between machines: the home directory, the event loop and the build.

This module works on every platform, including those that cannot run nodes.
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
    """Returns a uvloop loop, or asyncio's slower one where uvloop is missing, as on Windows."""
    try:
        import uvloop  # noqa: PLC0415 - not there on every system
    except ImportError:
        import asyncio  # noqa: PLC0415 - slow to import, and most importers need no loop

        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


COMPILED: Final = "compiled"
INTERPRETED: Final = "interpreted"

_COMPILED_MODULE: Final = "kvstore.cluster.ids"
"""A module that is compiled in every compiled build, and so shows which build is installed."""


def installed_build() -> str:
    """Returns which build is installed: COMPILED or INTERPRETED."""
    found = find_spec(_COMPILED_MODULE)
    is_source = found is not None and (found.origin or "").endswith(".py")
    return INTERPRETED if is_source else COMPILED


def machine_id(boot_id: Path = Path("/proc/sys/kernel/random/boot_id")) -> str:
    """Returns an id that all processes and containers of a machine share until it reboots.

    The id is empty if the kernel has no boot id. LXC gives each container a boot id of its own,
    so different ids do not prove different machines.
    """
    import hashlib  # noqa: PLC0415 - slow to import, and only nodes need it

    try:
        return hashlib.sha256(boot_id.read_bytes()).hexdigest()[:16]
    except OSError:
        return ""


_HOME: Final = ("~", "$HOME", "${HOME}")


def home_folder() -> Path:
    """Returns the home directory. Raises ConfigurationError if the user has none."""
    try:
        return Path.home()
    except RuntimeError:
        raise ConfigurationError(
            "this user has no home directory: set HOME, or name a folder with --data-dir"
        ) from None


def expand_home(path: Path) -> Path:
    """Expands a leading ~ or $HOME in `path`, unless the literal path exists.

    This is needed for paths in config files, which no shell has expanded, and for options
    such as `--data-dir=~/data`, in which the shell leaves the ~ as it is.
    """
    first = path.parts[0] if path.parts else ""
    if not first.startswith(("~", "$")) or os.path.exists(path):
        return path
    if first in _HOME:
        return home_folder().joinpath(*path.parts[1:])
    try:
        return path.expanduser()
    except RuntimeError:
        raise ConfigurationError(f"{path}: there is no user {first[1:]}") from None
