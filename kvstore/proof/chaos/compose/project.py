"""Writes the compose project of a run, from those settings of the user's nodes that are allowed.

Whatever is not listed here stays out, so a new feature of Compose cannot reach the user's data.
"""

import json
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path, PurePosixPath
from typing import Final

from kvstore.proof.chaos.compose.mounts import RunMounts
from kvstore.proof.chaos.compose.network import RunNetwork
from kvstore.proof.chaos.compose.nodes import NodeService
from kvstore.proof.chaos.compose.removal import PROJECT_LABEL
from kvstore.proof.chaos.compose.users_file import Settings, UsersFile

PROJECT_FILE: Final = "compose.json"
_NETWORK: Final = "nodes"

_KEPT: Final = (
    *("entrypoint", "command", "environment", "working_dir", "hostname", "platform", "tmpfs"),
    *("user", "group_add", "cap_drop", "cap_add", "secrets", "configs"),
    *("healthcheck", "init", "stop_signal", "stop_grace_period"),
    *("cpus", "cpu_period", "cpu_quota", "cpu_shares", "cpuset", "blkio_config", "pids_limit"),
    *("mem_limit", "mem_reservation", "memswap_limit", "shm_size", "ulimits"),
)
"""The settings of a service that a run takes as they are."""
_REWRITTEN: Final = (
    *("image", "build", "pull_policy", "deploy", "volumes"),
    *("container_name", "networks", "ports", "profiles", "restart"),
)
"""The settings for which a run has its own. It restarts the nodes itself."""
_KEPT_OF_BUILD: Final = (
    *("context", "additional_contexts", "dockerfile", "dockerfile_inline", "target", "args"),
    *("cache_from", "extra_hosts", "network", "secrets", "shm_size", "ssh", "ulimits"),
)
_KEPT_OF_SECRET: Final = ("file", "content", "environment")


class RunProject:
    """The project of one run: only the nodes, with images, mounts and a network of their own."""

    def __init__(
        self,
        name: str,
        file: UsersFile,
        nodes: Mapping[str, NodeService],
        network: RunNetwork,
        existing_volumes: Collection[str],
    ) -> None:
        self.name: Final = name
        self.network_name: Final = f"{name}_{_NETWORK}"
        self._file = file
        self._nodes = nodes
        self._network = network
        self._mounts = RunMounts(file, existing_volumes)
        self._builders: dict[str, str] = {}
        """The service that builds each image of the run, by the settings of that build."""
        self._services = {node: self._service(node) for node in nodes}

    @property
    def builders(self) -> list[str]:
        """The services that build an image."""
        return list(self._builders.values())

    def container_name(self, node: str) -> str:
        """Returns the name of a node's container."""
        return f"{self.name}-{node}"

    def new_volume_targets(self, node: str) -> list[PurePosixPath]:
        """Returns the folders of a node's container at which new volumes are mounted."""
        return self._mounts.new_volume_targets(self._services[node]["volumes"])

    def omissions(self) -> list[str]:
        """Returns sentences that say what the run leaves out of the user's file."""
        services = set(self._file.section("services")) - {n.name for n in self._nodes.values()}
        settings = {key for each in self._nodes.values() for key in each.service}
        settings -= {*_KEPT, *_REWRITTEN}
        overrides = self._file.unread_overrides()
        sentences = (
            ("leaving out the file {}: give it in another --compose to include it", overrides),
            ("leaving out the services {}: the run starts only the initial nodes", services),
            ("leaving out the nodes' settings {}: the run allows only known ones", settings),
            ("leaving out the mounts {}: they cannot be copied", self._mounts.left_out),
            ("leaving out the contents of {}: the nodes get new volumes", self._mounts.replaced),
        )
        return [text.format(", ".join(sorted(names))) for text, names in sentences if names]

    def advice_for_failed_start(self, node: str) -> str:
        """Returns what a node that did not start may have missed, as clauses to append."""
        names = {each.name for each in self._nodes.values()}
        needed = sorted(set(self._nodes[node].service.get("depends_on") or ()) - names)
        if needed:
            return (
                f"; it depends on {', '.join(needed)}, and the run starts only the nodes: run that"
                " first, and mount its results read-only"
            )
        if self._mounts.replaced:
            return "; if it needs the files of a folder or a volume, mount that read-only"
        return ""

    def write(self, folder: Path, endpoints: Mapping[str, str]) -> None:
        """Writes the project into `folder`. The nodes publish their ports at `endpoints`.

        Raises OSError.
        """
        self._mounts.write_copies(folder)
        # JSON is YAML, and all versions of YAML agree on which of its values are strings.
        text = json.dumps(self.content(endpoints), ensure_ascii=False, indent=2)
        (folder / PROJECT_FILE).write_text(text.replace("$", "$$"), encoding="utf-8")

    def content(self, endpoints: Mapping[str, str]) -> Settings:
        """Returns the project's compose file. The nodes publish their ports at `endpoints`."""
        ports = {n: [f"{at}:{self._network.attachments[n].port}"] for n, at in endpoints.items()}
        return {
            "services": {
                self._nodes[node].name: {**service, "ports": ports.get(node, [])}
                for node, service in self._services.items()
            },
            "networks": {_NETWORK: self._network.network_settings()},
            "volumes": self._mounts.volumes,
            "secrets": self._used_entries("secrets"),
            "configs": self._used_entries("configs"),
        }

    def _service(self, node: str) -> Settings:
        original = self._nodes[node]
        return {
            **_only(_KEPT, original.service),
            **self._image_settings(original),
            "deploy": _only(["resources"], original.service.get("deploy") or {}),
            "container_name": self.container_name(node),
            "volumes": self._mounts.add(original),
            "networks": {_NETWORK: self._network.attachments[node].service_settings()},
            "extra_hosts": self._network.host_entries(),
            "logging": {"driver": "json-file"},  # the engine's default may be the user's log server
        }

    def _image_settings(self, node: NodeService) -> Settings:
        """Returns the node's image, which gets a tag of the run's own if the file builds it."""
        image = _image_of(node.service)
        sharing = [s for s in self._file.section("services").values() if _image_of(s) == image]
        builds = [s["build"] for s in (node.service, *(sharing if image else ())) if "build" in s]
        if not builds:
            # Any other policy could move the user's tag to a newer image. Compose 1.29 lacks the
            # synonym `missing`.
            policy = "never" if node.service.get("pull_policy") == "never" else "if_not_present"
            return {"image": node.service.get("image"), "pull_policy": policy}
        build = _only(_KEPT_OF_BUILD, builds[0])
        builder = self._builders.setdefault(json.dumps(build, sort_keys=True), node.name)
        tag = f"{self.name}:{self.builders.index(builder) + 1}"
        settings: Settings = {"image": tag, "pull_policy": "never"}
        if builder == node.name:
            # The label makes the image a new one, even if the user has built the same source.
            settings["build"] = {**build, "labels": {PROJECT_LABEL: self.name}}
        return settings

    def _used_entries(self, section: str) -> Settings:
        """Returns the secrets or configs that the nodes and their builds use."""
        services = self._services.values()
        users = [*services, *(each["build"] for each in services if "build" in each)]
        used = {use["source"] for each in users for use in each.get(section) or ()}
        entries = self._file.section(section)
        return {key: _only(_KEPT_OF_SECRET, entries[key]) for key in sorted(used)}


def _only(keys: Iterable[str], settings: Settings) -> Settings:
    return {key: settings[key] for key in keys if settings.get(key) is not None}


def _image_of(service: Settings) -> str:
    return str(service.get("image") or "").removesuffix(":latest")
