"""Reads the user's config file, which has defaults for the shared options."""

import os
from collections.abc import Collection
from pathlib import Path
from stat import S_ISREG
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.small_files import file_mode
from kvstore.system.machine import expand_home

CONFIG_FILE_VARIABLE: Final = "KVSTORE_CLIENT_CONFIG"
"""The variable that names the user's config file."""


def default_config_path() -> Path:
    """Returns the default path (XDG) of the user's config file, which need not exist."""
    base = os.environ.get("XDG_CONFIG_HOME", "")
    folder = base if base.startswith("/") else os.path.expanduser("~/.config")
    return Path(folder, "kvstore", "client.toml")


def read_client_file(names: Collection[str]) -> tuple[Path, dict[str, str]]:
    """Reads the client's config file, and returns its path and its options.

    The options are keyed by name, such as tls-ca. They are empty if no file was specified
    and the default file does not exist. Raises ConfigurationError if the file is unusable,
    or has an option that is not in `names`.
    """
    explicit_path = os.environ.get(CONFIG_FILE_VARIABLE)
    path = expand_home(Path(explicit_path)) if explicit_path else default_config_path()
    if not explicit_path and not _has_own_file(path):
        return path, {}
    from kvstore.server.node.settings.settings_file import read_settings  # noqa: PLC0415 - few have the file

    found = {name.replace("_", "-"): value for name, value in read_settings(path).items()}
    if unknown := sorted(found.keys() - set(names)):
        raise ConfigurationError(
            f"config file {path} has unknown option {unknown[0]}; valid: {', '.join(names)}"
        )
    return path, {name: _as_argument(name, value, path) for name, value in found.items()}


def _has_own_file(path: Path) -> bool:
    """Returns whether the user has a config file at `path`. Raises OSError if that is unknown.

    A user has none in the closed home of another user, where HOME may point after `su`.
    """
    try:
        return S_ISREG(file_mode(path))
    except PermissionError:
        closed = next(filter(os.path.lexists, path.parents), None)
        if os.name == "nt" or closed == path.parent:
            raise
        if closed and closed.lstat().st_uid == os.geteuid():
            raise
        return False


def _as_argument(name: str, value: object, path: Path) -> str:
    """Returns a value of TOML as it would be typed after the option `name`."""
    if name == "endpoints" and isinstance(value, list) and value:
        return ",".join(_as_argument("an endpoint", each, path) for each in value)
    if isinstance(value, bool) or not isinstance(value, str | int | float):
        raise ConfigurationError(f"config file {path}: {name} must be text in double quotes")
    return str(value)
