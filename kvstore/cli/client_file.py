"""The user's file with shared options, so that they need not be typed each time."""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

from kvstore.cli.fast.short_settings import VARIABLE, client_file
from kvstore.errors import ConfigurationError
from kvstore.system.machine import with_home


def read_client_file(names: Collection[str]) -> tuple[Path, dict[str, str]]:
    """Where the file is, and the options in it, by their names, such as tls-ca; none if there is no
    file. Raises ConfigurationError for one that cannot be used, or has others than `names`."""
    named = os.environ.get(VARIABLE)
    path = with_home(Path(named)) if named else Path(client_file())
    if not named and not path.is_file():
        return path, {}
    from kvstore.node.settings.settings_file import read_settings  # noqa: PLC0415 - few have the file

    found = {name.replace("_", "-"): str(value) for name, value in read_settings(path).items()}
    if strangers := sorted(found.keys() - set(names)):
        raise ConfigurationError(
            f"config file {path} has {strangers[0]}, which is none of {', '.join(names)}"
        )
    return path, found
