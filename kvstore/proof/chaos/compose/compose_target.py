"""A chaos target made of the containers of a compose file."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from kvstore.errors import ConfigurationError, Unavailable
from kvstore.local.plan import HOST, free_ports
from kvstore.node.settings.container_number import PLACEHOLDER
from kvstore.node.settings.settings_fields import parse_nodes
from kvstore.proof.chaos.commands import in_thread, routes, run_command, why_missing
from kvstore.proof.chaos.compose.user_data import existing_data
from kvstore.proof.chaos.hosts.names import free_subnet
from kvstore.proof.chaos.leftovers import LOGS_FOLDER, Leftovers
from kvstore.proof.chaos.target import ChaosTarget, ClusterPart

_TIMEOUT_S: Final = 120.0
_BUILD_TIMEOUT_S: Final = 900.0
_QUERY_TIMEOUT_S: Final = 10.0
IMAGE_VARIABLE: Final = "KVSTORE_IMAGE"
_PORT_VARIABLES: Final = (
    "KVSTORE_N1_PORT",
    "KVSTORE_N2_PORT",
    "KVSTORE_N3_PORT",
    "KVSTORE_REDIS_PORT",
    "KVSTORE_HTTP_PORT",
)
_NODE_ID: Final = re.compile(r"^ +KVSTORE_NODE_ID: (.+)", re.MULTILINE)
"""Matches a node's name in the output of `docker compose config`."""


@dataclass(slots=True)
class _Container:
    """The container of one node."""

    id: str
    network: str
    ip: str
    endpoint: str
    """The node's published port, or else its own address, which Docker Desktop does not route."""


class ComposeTarget(ChaosTarget):
    """A cluster under test that runs in the containers of a compose file, as its own project.

    The variable KVSTORE_NODE_ID identifies each container's node. The variables of our compose
    file give the project its own image, a free subnet and free ports, so that it runs beside
    `docker compose up`.
    """

    name = "compose"

    def __init__(self, file: Path, seed: int, nodes: int | None = None) -> None:
        """Raises ConfigurationError without Docker or the file, unless the file has `nodes`, or if
        the run would use existing data."""
        super().__init__()
        if not file.is_file():
            raise ConfigurationError(f"compose is {file}, and there is no such file")
        run = f"{seed}-{os.getpid()}"  # two runs may have one seed
        self._compose = [*_compose_command(), "-f", str(file), "-p", f"kvstore-chaos-{run}"]
        image = f"kvstore-chaos:{run}"
        self._remove_image = ["docker", "image", "rm", image]
        self.has_own_image: Final = IMAGE_VARIABLE in file.read_text(errors="replace")
        """Whether the run can build the image without replacing the user's."""
        # These override the file .env, which describes the user's own cluster.
        self._environment = {"KVSTORE_MORE": "0", "COMPOSE_PROFILES": "", IMAGE_VARIABLE: image}
        self._containers: dict[str, _Container] = {}
        self._stopped: set[str] = set()
        self._logs_folder = Path(LOGS_FOLDER)
        config = self._run_compose("config")
        volumes = _run(["docker", "volume", "ls", "--quiet"]).split()
        if existing := next(existing_data(config, volumes), None):
            raise ConfigurationError(
                f"{file} mounts your {existing}, which the run would change or delete: use a"
                " copy of the file whose volumes have no `name`, `external` or path"
            )
        count = sum(PLACEHOLDER not in name for name in _NODE_ID.findall(config))
        if nodes not in (None, count):
            raise ConfigurationError(
                f"--nodes is {nodes}, but {file} has {count}: leave --nodes or --compose out"
            )

    @property
    def endpoints(self) -> str:
        """The endpoints of all containers."""
        return ",".join(each.endpoint for each in self._containers.values())

    def why_unsupported(self, part: ClusterPart) -> str | None:
        """Returns why faults cannot break `part`, or None if they can.

        Containers allow only process faults and the isolation of a node.
        """
        if part in (ClusterPart.PROCESSES, ClusterPart.NODE_CONNECTIVITY):
            return None
        return "containers can be killed, paused, restarted and isolated; leave --compose out"

    async def open(self, parts: frozenset[ClusterPart], folder: Path) -> None:
        """Builds the image, and starts the containers."""
        self._logs_folder = folder.with_name(LOGS_FOLDER)
        if self.has_own_image:
            await in_thread(self._run_compose, "build", may_build=True)
        self._environment |= await in_thread(_free_subnet_and_ports)  # a build takes minutes
        await in_thread(self._run_compose, "up", "-d", may_build=True)
        ids = (await in_thread(self._run_compose, "ps", "--all", "-q")).split()
        found = json.loads(await in_thread(_run, ["docker", "inspect", *ids])) if ids else []
        self._containers = dict(sorted(filter(None, map(_parse_container, found))))
        self.nodes = tuple(self._containers)
        if not self._containers:
            raise ConfigurationError("the compose file has no container with KVSTORE_NODE_ID")

    async def close(self) -> None:
        """Saves the nodes' logs, and removes the containers, their volumes and the run's image."""
        await in_thread(self._save_logs)
        await in_thread(self._run_compose, "down", "--volumes", "--timeout", "10")
        with suppress(Unavailable):  # it may not have been built
            await in_thread(_run, self._remove_image)

    def leftovers(self, folder: Path) -> Leftovers:
        """Returns the commands that remove the containers, their volumes, network and image."""
        down = [*self._compose, "down", "--volumes", "--timeout", "0"]
        return Leftovers(commands=[[*self._compose, "unpause"], down, self._remove_image])

    async def kill(self, node: str) -> None:
        """Sends SIGKILL to the node's container."""
        self._stopped.add(node)
        await self._docker("kill", "--signal", "KILL", node=node)

    async def stop(self, node: str) -> None:
        """Stops the node's container gracefully."""
        self._stopped.add(node)
        await self._docker("stop", node=node)

    async def start(self, node: str) -> None:
        """Starts the node's container."""
        await self._docker("start", node=node)
        self._stopped.discard(node)

    async def start_all(self) -> None:
        """Starts all containers that a fault has killed or stopped."""
        for node in sorted(self._stopped):
            await self.start(node)

    async def pause(self, node: str) -> None:
        """Freezes the node's container."""
        await self._docker("pause", node=node)

    async def resume(self, node: str) -> None:
        """Unfreezes the node's container."""
        await self._docker("unpause", node=node)

    async def cut_off(self, node: str) -> None:
        """Disconnects the node's container from its network."""
        await self._docker("network", "disconnect", self._containers[node].network, node=node)

    async def connect(self, node: str) -> None:
        """Reconnects the node's container, at the IP address that its peers know."""
        container = self._containers[node]
        await self._docker("network", "connect", "--ip", container.ip, container.network, node=node)

    async def describe_crashed_node(self) -> str | None:
        """Describes a container that exited although no fault stopped it, or returns None."""
        for node, container in self._containers.items():
            if node in self._stopped:
                continue
            # The engine may already have restarted a node that crashed.
            template = "{{.State.Status}} {{.RestartCount}}"
            command = ["docker", "inspect", "--format", template, container.id]
            state, restarts = (await in_thread(_run, command, _QUERY_TIMEOUT_S)).split()
            if state == "exited" or restarts != "0":
                return f"the container of {node} exited although no fault stopped it"
        return None

    def _save_logs(self) -> None:
        for node, container in self._containers.items():
            with suppress(OSError, subprocess.TimeoutExpired):
                self._logs_folder.mkdir(exist_ok=True)
                with (self._logs_folder / f"{node}.log").open("wb") as log:
                    command = ["docker", "logs", container.id]
                    subprocess.run(  # noqa: S603 - no shell
                        command, stdout=log, stderr=log, check=False, timeout=_TIMEOUT_S
                    )

    async def _docker(self, *words: str, node: str) -> None:
        await in_thread(_run, ["docker", *words, self._containers[node].id])

    def _run_compose(self, *words: str, may_build: bool = False) -> str:
        """Runs a command of Compose. Ctrl-C ends only one that `may_build`, which takes minutes."""
        return run_command(
            [*self._compose, *words],
            _BUILD_TIMEOUT_S if may_build else _TIMEOUT_S,
            is_interruptible=may_build,
            display_name=f"docker compose {words[0]}",
            environment=os.environ | self._environment,
        )


def _free_subnet_and_ports() -> dict[str, str]:
    """Returns variables for the compose file that avoid all networks and ports in use."""
    networks = _run(["docker", "network", "ls", "--quiet"]).split()
    template = "{{range .IPAM.Config}}{{.Subnet}} {{end}}"
    subnets = _run(["docker", "network", "inspect", "--format", template, *networks]).split()
    taken = [{"dst": subnet} for subnet in subnets if ":" not in subnet]
    subnet = free_subnet(taken if why_missing("ip") else [*taken, *routes()], os.getpid())
    net = str(subnet.network_address).removesuffix(".0")
    # With port 0, Docker would choose another port at each start of a container.
    ports = map(str, free_ports(HOST, len(_PORT_VARIABLES)))
    return {"KVSTORE_NET": net, **dict(zip(_PORT_VARIABLES, ports, strict=True))}


def _parse_container(inspected: dict[str, Any]) -> tuple[str, _Container] | None:
    """Returns a node's name and container from `docker inspect` output; None for a non-node."""
    settings = dict(line.partition("=")[::2] for line in inspected["Config"]["Env"])
    node = settings.get("KVSTORE_NODE_ID")
    if node is None or PLACEHOLDER in node:  # faults hit only the initial nodes
        return None
    addresses = parse_nodes(settings.get("KVSTORE_INITIAL_NODES", ""))
    if node not in addresses:
        raise ConfigurationError(f"KVSTORE_INITIAL_NODES of container {node} does not name {node}")
    network, network_settings = next(iter(inspected["NetworkSettings"]["Networks"].items()))
    endpoint = _published_endpoint(inspected, addresses[node]) or addresses[node]
    return node, _Container(inspected["Id"], network, network_settings["IPAddress"], endpoint)


def _published_endpoint(inspected: dict[str, Any], address: str) -> str | None:
    """Returns the port of this machine that leads to a container's `address`, if there is one."""
    ports = inspected["NetworkSettings"].get("Ports") or {}
    for binding in ports.get(f"{address.rpartition(':')[2]}/tcp") or ():
        if binding["HostIp"] in (HOST, "0.0.0.0"):  # noqa: S104 - only compared
            return f"{HOST}:{binding['HostPort']}"
    return None


def _compose_command() -> list[str]:
    """Returns the compose command on this machine. Raises ConfigurationError without Docker."""
    advice = "leave --compose out for a cluster of processes"
    if shutil.which("docker") is None:
        raise ConfigurationError(f"there is no docker command here: install Docker, or {advice}")
    try:
        _run(["docker", "info"], _QUERY_TIMEOUT_S)
    except Unavailable as problem:
        message = f"no Docker engine answers ({problem}): start it, or {advice}"
        raise ConfigurationError(message) from problem
    for command in (["docker", "compose"], ["docker-compose"]):
        if shutil.which(command[0]) is not None:
            try:
                _run([*command, "version"], _QUERY_TIMEOUT_S)
            except Unavailable:
                continue
            return command
    raise ConfigurationError(f"there is no docker compose here: install it, or {advice}")


def _run(command: Sequence[str], timeout_s: float = _TIMEOUT_S) -> str:
    return run_command(
        command, timeout_s, display_name=" ".join(command[:2]), is_interruptible=False
    )
