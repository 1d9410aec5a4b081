"""A chaos target made of containers, which run the nodes of a compose file."""

import json
import os
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.client.transport.channel import Channel, DirectChannel, OpenChannel
from kvstore.errors import ConfigurationError, Unavailable
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.proof.chaos.commands import in_thread, last_line, run_logged
from kvstore.proof.chaos.compose import engine
from kvstore.proof.chaos.compose.network import RunNetwork
from kvstore.proof.chaos.compose.nodes import ServeSettings, find_nodes
from kvstore.proof.chaos.compose.project import PROJECT_FILE, RunProject
from kvstore.proof.chaos.compose.removal import (
    BUILD_LOG,
    record_earlier_images,
    removal_command,
    remove_project,
)
from kvstore.proof.chaos.compose.users_file import read_users_file
from kvstore.proof.chaos.hosts.names import free_subnet
from kvstore.proof.chaos.leftovers import LOGS_FOLDER, Leftovers
from kvstore.proof.chaos.target import ChaosTarget, ClusterPart
from kvstore.security.login import NO_LOGIN, Login

_COMPOSE_TIMEOUT_S: Final = 1800.0
"""Compose may have to build or pull an image."""
_UNBUFFERED: Final = {"PYTHONUNBUFFERED": "1"}
"""Compose 1.29 must have logged each step of a build by the time that it is killed."""
_SERVING: Final = re.compile(r"\bserving\b")
_CREATE_LOG: Final = "create.log"


class ComposeTarget(ChaosTarget):
    """A cluster under test that runs the nodes of a compose file, in a project of its own."""

    name = "compose"

    def __init__(
        self, file: Path, seed: int, nodes: int | None = None, overrides: Sequence[Path] = ()
    ) -> None:
        """Plans the project, and creates nothing. Compose merges the `overrides` into `file`.

        Raises ConfigurationError without Docker or the file, unless the file has `nodes`, or if its
        nodes require TLS or could reach another cluster.
        """
        super().__init__()
        files = (file, *overrides)
        for each in files:
            if not each.is_file():
                raise ConfigurationError(f"compose is {each}, and there is no such file")
        self._compose = engine.compose_command()
        in_use = engine.subnets_in_use()
        free = free_subnet([{"dst": each} for each in in_use if each.version == 4], os.getpid())
        net = str(free.network_address).removesuffix(".0")
        self._file = read_users_file(self._compose, files, {"KVSTORE_NET": net})
        self._services = find_nodes(self._file)
        self.nodes = tuple(self._services)
        if nodes not in (None, len(self.nodes)):
            raise ConfigurationError(
                f"--nodes is {nodes}, but {file} has {len(self.nodes)}: leave --nodes or --compose"
                " out"
            )
        for node, service in self._services.items():
            if service.settings.requires_tls:
                raise ConfigurationError(
                    f"{node} requires TLS, which --compose does not support: set tls to optional"
                    " and auth to off in a further --compose file, or use --secure instead"
                )
        self._network = RunNetwork(self._file, self._services, free, in_use)
        name = f"kvstore-chaos-{seed}-{os.urandom(4).hex()}"  # two runs may have one seed
        volumes = engine.docker("volume", "ls", "--quiet").split()
        self.project: Final = RunProject(name, self._file, self._services, self._network, volumes)
        self._folder: Path | None = None
        self._endpoints: dict[str, str] = {}
        """The published port of each node."""
        self._started: set[str] = set()
        self._stopped: set[str] = set()
        self._is_interrupted = False

    @property
    def endpoints(self) -> str:
        """The published ports of all nodes."""
        return ",".join(self._endpoints.values())

    @property
    def open_channel(self) -> OpenChannel:
        """Connects through the published ports.

        On this machine, the address that a node advertises may be that of the user's own node.
        """
        routes = {self._services[node].address: at for node, at in self._endpoints.items()}

        def open_channel(address: str, login: Login = NO_LOGIN) -> Channel:
            return DirectChannel(routes.get(address, address), None, login)

        return open_channel

    def client(self, **settings: Any) -> AsyncClient:
        """Returns an admin client, which connects through the published ports too."""
        return super().client(open_channel=self.open_channel, **settings)

    def why_unsupported(self, part: ClusterPart) -> str | None:
        """Returns why faults cannot break `part`, or None if they can.

        Containers allow only process faults and the isolation of a node.
        """
        if part in (ClusterPart.PROCESSES, ClusterPart.NODE_CONNECTIVITY):
            return None
        return "containers can be killed, paused, restarted and isolated; leave --compose out"

    async def open(self, parts: frozenset[ClusterPart], folder: Path) -> None:
        """Writes the project into `folder`, builds its images, and starts its containers."""
        self._folder = folder
        await in_thread(folder.mkdir, 0o700)  # the project may hold passwords
        if self.project.builders:
            await self._build(folder)
        # With port 0, Docker would choose another port at each start of a container.
        ports = free_ports(HOST, len(self.nodes))
        self._endpoints = {n: f"{HOST}:{port}" for n, port in zip(self.nodes, ports, strict=True)}
        self.project.write(folder, self._endpoints)
        await self._run_compose(folder / _CREATE_LOG, "up", "--no-start", "--no-build")
        for node in self.nodes:
            await in_thread(self._prepare_container, node)
        for node in self.nodes:
            await self.start(node)

    def interrupt(self) -> None:
        """Ends the build, or the creation of the containers."""
        self._is_interrupted = True

    async def close(self) -> None:
        """Saves the logs, and removes all that the project has created."""
        if self._folder is not None:
            await in_thread(self._save_logs, self._folder)
            await in_thread(remove_project, self.project.name, self._folder)
            await in_thread(shutil.rmtree, self._folder, ignore_errors=True)

    def leftovers(self, folder: Path) -> Leftovers:
        """Returns the run's project, and the folder of its files."""
        return Leftovers(
            commands=[removal_command(self.project.name, folder)], folders=[str(folder)]
        )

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
        self._started.add(node)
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
        """Disconnects the node's container from the network."""
        await self._docker("network", "disconnect", self.project.network_name, node=node)

    async def connect(self, node: str) -> None:
        """Reconnects the node's container, with the address and the names that its peers know."""
        options = self._network.attachments[node].connect_options()
        await self._docker("network", "connect", *options, self.project.network_name, node=node)

    async def describe_crashed_node(self) -> str | None:
        """Describes a container that exited although no fault stopped it, or returns None."""
        for node in sorted(self._started - self._stopped):
            state = await self._docker("inspect", "--format", "{{.State.Status}}", node=node)
            if state.strip() == "exited":
                return await in_thread(self._describe_exit, node)
        return None

    def _describe_exit(self, node: str) -> str:
        with TemporaryDirectory() as folder:
            engine.save_log(self.project.container_name(node), Path(folder, "log"))
            log = Path(folder, "log").read_text(errors="replace")
        if _SERVING.search(log):
            return f"the container of {node} exited although no fault stopped it"
        advice = self.project.advice_for_failed_start(node)
        return f"the container of {node} exited at its start ({last_line(log)}){advice}"

    async def _build(self, folder: Path) -> None:
        self.activity = "building the image, which can take minutes"
        try:
            self.project.write(folder, {})
            await in_thread(record_earlier_images, folder)
            for service in self.project.builders:  # one at a time, so that the log stays in order
                await self._run_compose(folder / BUILD_LOG, "build", "--force-rm", service)
        finally:
            self.activity = ""

    def _prepare_container(self, node: str) -> None:
        """Checks a node's peers again, with the settings that its image adds, before it starts."""
        container = self.project.container_name(node)
        config = json.loads(engine.docker("inspect", container))[0]["Config"]
        words = [*(config.get("Entrypoint") or ()), *(config.get("Cmd") or ())]
        environment = dict(line.partition("=")[::2] for line in config.get("Env") or ())
        read_file = partial(engine.read_from_container, container)
        self._network.check_peers(ServeSettings.read(words, environment, read_file))
        for folder in self.project.new_volume_targets(node):
            engine.open_to_all_users(container, folder)

    def _save_logs(self, folder: Path) -> None:
        logs = folder.with_name(LOGS_FOLDER)
        with suppress(OSError):
            logs.mkdir(exist_ok=True)
            shutil.copyfile(folder / BUILD_LOG, logs / BUILD_LOG)
        for node in self._started:
            with suppress(OSError, Unavailable):
                engine.save_log(self.project.container_name(node), logs / f"{node}.log")

    async def _docker(self, *words: str, node: str) -> str:
        return await in_thread(engine.docker, *words, self.project.container_name(node))

    async def _run_compose(self, log: Path, *words: str) -> None:
        """Runs Compose on the project beside `log`, which gets the output.

        Raises Unavailable if the command fails, takes too long, or is interrupted.
        """
        command = [*self._compose, "-f", str(log.with_name(PROJECT_FILE)), "-p", self.project.name]
        await in_thread(
            run_logged,
            [*command, *words],
            log,
            _COMPOSE_TIMEOUT_S,
            display_name=f"docker compose {words[0]}",
            environment={**self._file.variables_of_secrets(), **os.environ, **_UNBUFFERED},
            should_stop=lambda: self._is_interrupted,
        )
