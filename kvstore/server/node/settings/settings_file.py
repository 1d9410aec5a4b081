"""Reads a node's settings from a TOML file in UTF-8 or UTF-16."""

import json
import re
import tomllib
from pathlib import Path
from typing import Any

from kvstore.errors import ConfigurationError
from kvstore.small_files import read_small_file


def read_settings(path: Path) -> dict[str, Any]:
    """Returns the settings in the file at `path`, by name. Raises ConfigurationError."""
    try:
        return parse_settings(read_small_file(path), str(path))
    except OSError as problem:
        raise ConfigurationError(f"config file {path}: {problem.strerror}") from problem


def parse_settings(data: bytes, path: str) -> dict[str, Any]:
    """Returns the settings in `data`, the content of the file `path`. Raises ConfigurationError."""
    try:
        # UTF-8 or UTF-16, with a byte-order mark or without: TOML begins with ASCII, as JSON does.
        found = tomllib.loads(data.decode(json.detect_encoding(data)))
    except UnicodeDecodeError as problem:
        raise ConfigurationError(f"config file {path} is not UTF-8: save it as UTF-8") from problem
    except tomllib.TOMLDecodeError as problem:
        is_escape = re.search("hex value|[Ee]scaped", str(problem))
        hint = "; put a path with backslashes in single quotes" if is_escape else ""
        raise ConfigurationError(f"config file {path} is not TOML: {problem}{hint}") from problem
    settings: dict[str, Any] = {}
    for name, value in found.items():
        # Accept names with dashes, as in the flags.
        if settings.setdefault(name.replace("-", "_"), value) is not value:
            raise ConfigurationError(f"config file {path} has {name.replace('-', '_')} twice")
    return settings
