"""Reads the user's config file, which has defaults for the shared options."""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

from kvstore.cli.fast.short_settings import VARIABLE, client_file
from kvstore.errors import ConfigurationError
from kvstore.system.machine import with_home


def read_client_file(names: Collection[str]) -> tuple[Path, dict[str, str]]:
    """Returns the file's path and its options by name, such as tls-ca; no options if the default
    file is missing. Raises ConfigurationError if the file is unusable or has a name outside
    `names`.
    """
    named = os.environ.get(VARIABLE)
    path = with_home(Path(named)) if named else Path(client_file())
    if not named and not path.is_file():
        return path, {}
    from kvstore.node.settings.settings_file import read_settings  # noqa: PLC0415 - few have the file

    found = {name.replace("_", "-"): str(value) for name, value in read_settings(path).items()}
    if strangers := sorted(found.keys() - set(names)):
        raise ConfigurationError(
            f"config file {path} has unknown option {strangers[0]}; valid: {', '.join(names)}"
        )
    return path, found
