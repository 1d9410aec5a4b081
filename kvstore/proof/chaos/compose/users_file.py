"""Reads the user's compose file, as `docker compose config` of Compose 1.29 or later prints it."""

import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, Final

import yaml

from kvstore.errors import ConfigurationError, Unavailable
from kvstore.proof.chaos.commands import run_command
from kvstore.proof.chaos.compose.engine import TIMEOUT_S

Settings = dict[str, Any]
"""A part of a compose file, such as a service."""

_ASSIGNMENT: Final = re.compile(
    r"""^(?:export +)?(\w+) *= *(['"]?)(.*?)\2(?: +#[^\n]*| *)$""", re.MULTILINE | re.DOTALL
)


@dataclass(frozen=True, slots=True)
class Mount:
    """An entry in the `volumes` of a service."""

    kind: str
    """Such as bind, volume or tmpfs."""
    source: str
    """A path of the host, or the key of a volume. Empty for an anonymous volume."""
    target: PurePosixPath
    is_read_only: bool
    subpath: str = ""


@dataclass(frozen=True, slots=True)
class UsersFile:
    """A compose file whose variables are resolved, and whose paths are absolute."""

    path: Path
    content: Settings
    overrides: Sequence[Path] = ()
    """The further files that are merged into `content`."""

    def unread_overrides(self) -> list[str]:
        """Returns the files that `docker compose up` may merge by itself, but `content` lacks."""
        variables, folder = {**self._dot_env(), **os.environ}, self.path.parent
        separator = variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep
        found = [folder / name for name in variables.get("COMPOSE_FILE", "").split(separator)]
        if self.path.resolve() not in map(Path.resolve, found):
            is_default = self.path.stem in ("compose", "docker-compose")
            found = list(folder.glob("*compose.override.y*ml")) if is_default else []
        read = {each.resolve() for each in (self.path, *self.overrides)}
        return [str(each) for each in found if each.is_file() and each.resolve() not in read]

    def section(self, name: str) -> dict[str, Settings]:
        """Returns the entries of a top-level section, such as `services`."""
        return {key: entry or {} for key, entry in (self.content.get(name) or {}).items()}

    def volume_name(self, key: str) -> str:
        """Returns the name that the engine has for a volume of the user's project."""
        volume = self.section("volumes").get(key, {})
        default = key if volume.get("external") else f"{self._project_name()}_{key}"
        return str(volume.get("name", default))

    def variables_of_secrets(self) -> dict[str, str]:
        """Returns the variables of `.env` from which secrets and configs take their contents."""
        entries = (*self.section("secrets").values(), *self.section("configs").values())
        names = [each.get("environment") for each in entries]
        return {name: value for name, value in self._dot_env().items() if name in names}

    def _project_name(self) -> str:
        """Derives the project's name as Compose 1.29 does, which does not print it."""
        variables = {**self._dot_env(), **os.environ}
        name = variables.get("COMPOSE_PROJECT_NAME") or self.path.absolute().parent.name
        return re.sub(r"[^-_a-z0-9]", "", name.lower())

    def _dot_env(self) -> dict[str, str]:
        with suppress(OSError):
            text = self.path.with_name(".env").read_text(errors="replace")
            return {name: value for name, _quote, value in _ASSIGNMENT.findall(text)}
        return {}


def read_users_file(
    compose: Sequence[str], paths: Sequence[Path], variables: Mapping[str, str]
) -> UsersFile:
    """Lets `compose` merge the files at `paths`. The `variables` override those of `.env`.

    Raises ConfigurationError if Compose rejects a file.
    """
    try:
        printed = run_command(
            [*compose, *(word for path in paths for word in ("-f", str(path))), "config"],
            TIMEOUT_S,
            display_name="docker compose config",
            environment={**os.environ, **variables},
        )
        return UsersFile(paths[0], parse_config(printed), paths[1:])
    except (Unavailable, yaml.YAMLError) as problem:
        names = " with ".join(map(str, paths))
        raise ConfigurationError(f"{names} cannot be read: {problem}") from problem


class _ConfigLoader(yaml.SafeLoader):  # type: ignore[misc]
    """Compose 2 does not quote the strings `=` and `<<`, to which YAML 1.1 gives a meaning."""


for _tag in ("value", "merge", "timestamp"):
    _ConfigLoader.add_constructor(f"tag:yaml.org,2002:{_tag}", _ConfigLoader.construct_yaml_str)


def parse_config(printed: str) -> Settings:
    """Parses the output of `docker compose config`, in which every dollar sign is doubled."""
    return yaml.load(printed.replace("$$", "$"), _ConfigLoader) or {}  # noqa: S506 - a SafeLoader


def mounts_of(service: Settings) -> list[Mount]:
    """Returns the mounts of a service, which may be in the short or the long syntax."""
    return [
        _parse_short_mount(each) if isinstance(each, str) else _parse_long_mount(each)
        for each in service.get("volumes") or ()
    ]


def _parse_short_mount(text: str) -> Mount:
    source, target, mode, *_ = [*text.split(":"), ""] if ":" in text else ["", text, ""]
    if not target.startswith("/"):  # an anonymous volume with a mode
        source, target, mode = "", source, target
    kind = "bind" if source.startswith("/") else "volume"
    return Mount(kind, source, PurePosixPath(target), "ro" in mode.split(","))


def _parse_long_mount(mount: Settings) -> Mount:
    return Mount(
        mount["type"],
        mount.get("source") or "",
        PurePosixPath(mount["target"]),
        bool(mount.get("read_only")),
        (mount.get("volume") or {}).get("subpath", ""),
    )
