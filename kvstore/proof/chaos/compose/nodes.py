"""Finds the cluster's initial nodes among the services of a compose file, and their settings."""

import re
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path, PurePosixPath
from string import Template
from typing import Any, Final

from kvstore.errors import ConfigurationError
from kvstore.parsing.misspelt import PREFIX
from kvstore.parsing.values import split_list
from kvstore.proof.chaos.compose.users_file import Settings, UsersFile, mounts_of
from kvstore.server.node.settings.settings_fields import parse_nodes
from kvstore.server.node.settings.settings_file import parse_settings
from kvstore.small_files import read_small_file

_FILE_SETTINGS: Final = ("config", "tls_ca", "tls_cert", "tls_key")
_SHELL_OPTION: Final = re.compile(r"-[a-z]*c")

ReadFile = Callable[[PurePosixPath], bytes | None]
"""Returns a file of a container, or None if that file is unknown."""


@dataclass(frozen=True, slots=True)
class ServeSettings:
    """The settings that `kvstore serve` gets in a container, not yet validated."""

    values: Mapping[str, Any]

    @classmethod
    def read(
        cls, words: Sequence[str], environment: Mapping[str, object], read_file: ReadFile
    ) -> ServeSettings:
        """Merges the flags among `words`, the `environment` and the settings file, as a node does.

        Raises ConfigurationError if the settings file is invalid.
        """
        words = [Template(word).safe_substitute(environment) for word in _unwrap_shell(words)]
        assignments = [word.partition("=")[::2] for word in words]
        given = {
            name.upper().removeprefix(PREFIX).lower(): str(value)
            for name, value in (*environment.items(), *assignments)
            if name.upper().startswith(PREFIX) and value
        }
        for word, following in pairwise([*words, ""]):
            if word.startswith("--"):
                flag, has_value, value = word[2:].partition("=")
                given[flag.replace("-", "_")] = value if has_value else following
        content = read_file(PurePosixPath(given["config"])) if "config" in given else None
        return cls({**(parse_settings(content, given["config"]) if content else {}), **given})

    @property
    def node_id(self) -> str:
        """The node's name; empty if there is none."""
        return str(self.values.get("node_id", "")).strip()

    @property
    def listen(self) -> str:
        """The address that the node listens on; empty if the image decides."""
        return str(self.values.get("listen", "")).strip()

    @property
    def requires_tls(self) -> bool:
        """Whether the node refuses connections without TLS."""
        mode = self._text("tls").strip()
        return mode == "required" if mode else bool(self._text("tls_cert"))

    @property
    def initial_nodes(self) -> dict[str, str]:
        """The addresses of the cluster's first nodes. Raises ConfigurationError."""
        return self._nodes("initial_nodes")

    @property
    def peers(self) -> list[str]:
        """All addresses to which the node may connect. Raises ConfigurationError."""
        routes = self._nodes("peer_via")
        return [*self.initial_nodes.values(), *routes.values(), *split_list(self._text("join"))]

    @property
    def files(self) -> list[PurePosixPath]:
        """The files that the node reads at its start."""
        return [PurePosixPath(self._text(name)) for name in _FILE_SETTINGS if self._text(name)]

    def _nodes(self, name: str) -> dict[str, str]:
        try:
            return parse_nodes(self._text(name))
        except ValueError as problem:
            flag = name.replace("_", "-")
            raise ConfigurationError(f"{flag} of {self.node_id} {problem}") from problem

    def _text(self, name: str) -> str:
        """Returns a setting as a flag would give it. A file may have a list or a table instead."""
        value = self.values.get(name, "")
        if isinstance(value, dict):
            value = [f"{key}={each}" for key, each in value.items()]
        return ",".join(map(str, value)) if isinstance(value, list) else str(value)


@dataclass(frozen=True, slots=True)
class NodeService:
    """A service that runs one of the cluster's initial nodes."""

    name: str
    service: Settings
    settings: ServeSettings

    @property
    def address(self) -> str:
        """The address that the node advertises."""
        return self.settings.initial_nodes[self.settings.node_id]


def find_nodes(file: UsersFile) -> dict[str, NodeService]:
    """Returns the services of the initial nodes, by node. Raises ConfigurationError.

    Nodes that join are no part of a run, so it does not matter which cluster they would join.
    """
    candidates: dict[str, list[NodeService]] = {}
    for name, service in file.section("services").items():
        settings = _settings_of(file, service)
        if settings.node_id and settings.node_id in settings.initial_nodes:
            candidates.setdefault(settings.node_id, []).append(NodeService(name, service, settings))
    if not candidates:
        raise ConfigurationError(
            f"{file.path} has no initial node, and a node that joins could join your cluster. If"
            " the nodes have profiles, name those in COMPOSE_PROFILES. Otherwise give"
            " each node KVSTORE_NODE_ID, and KVSTORE_INITIAL_NODES with that name"
        )
    return {node: _choose_service(node, candidates[node]) for node in sorted(candidates)}


def _choose_service(node: str, candidates: Sequence[NodeService]) -> NodeService:
    """Tells a node from the services that share its variables, such as a gateway or an app."""

    def likelihood(each: NodeService) -> tuple[bool, ...]:
        words = list(_unwrap_shell(_words_of(each.service)))
        is_addressed = each.address.rpartition(":")[0] == each.name
        return is_addressed, "serve" in words, not words, not each.service.get("profiles")

    best = max(map(likelihood, candidates))
    chosen, *others = (each for each in candidates if likelihood(each) == best)
    if others:
        raise ConfigurationError(
            f"the services {chosen.name} and {others[0].name} both have the node id {node}: give"
            " KVSTORE_NODE_ID only to the node"
        )
    return chosen


def _settings_of(file: UsersFile, service: Settings) -> ServeSettings:
    def read_file(path: PurePosixPath) -> bytes | None:
        with suppress(OSError):
            return _read_mounted_file(file, service, path)
        return None

    words, environment = _words_of(service), service.get("environment") or {}
    try:
        return ServeSettings.read(words, environment, read_file)
    except ConfigurationError:
        if "serve" in _unwrap_shell(words):
            raise
        return ServeSettings.read(words, environment, lambda _path: None)  # another program's file


def _read_mounted_file(file: UsersFile, service: Settings, path: PurePosixPath) -> bytes | None:
    """Returns the file that a config, a secret or a bind mount puts at `path`. Raises OSError."""
    for section, folder in (("configs", "/"), ("secrets", "/run/secrets")):
        for use in service.get(section) or ():
            if PurePosixPath(folder, use.get("target") or use["source"]) == path:
                entry = file.section(section)[use["source"]]
                content: str = entry.get("content", "")
                return read_small_file(entry["file"]) if "file" in entry else content.encode()
    source = host_path_of(service, path)
    return read_small_file(source) if source is not None and source.is_file() else None


def host_path_of(service: Settings, path: PurePosixPath) -> Path | None:
    """Returns where `path` of a service's container is on the host, if a bind mount provides it."""
    around = [each for each in mounts_of(service) if path.is_relative_to(each.target)]
    mount = max(around, key=lambda each: len(each.target.parts), default=None)
    if mount is None or mount.kind != "bind":
        return None
    return Path(mount.source, path.relative_to(mount.target))


def _words_of(service: Settings) -> list[str]:
    parts = [service.get(key) or [] for key in ("entrypoint", "command")]
    return [word for part in parts for word in (_split(part) if isinstance(part, str) else part)]


def _unwrap_shell(words: Sequence[str]) -> Iterator[str]:
    """Yields `words`, with the script of `sh -c SCRIPT` split into its own words."""
    for before, word in pairwise(["", *map(str, words)]):
        yield from _split(word) if _SHELL_OPTION.fullmatch(before) else [word]


def _split(script: str) -> list[str]:
    script = script.replace("\\\n", " ")
    try:
        return [word.rstrip(";") for word in shlex.split(script)]
    except ValueError:  # an unpaired quote, as in a comment
        return script.split()
