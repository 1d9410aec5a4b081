"""Runs the commands of Docker and Compose."""

import shutil
import tarfile
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_network
from pathlib import Path, PurePosixPath
from tempfile import TemporaryDirectory
from typing import Final

from kvstore.errors import ConfigurationError, Unavailable
from kvstore.proof.chaos.commands import routes, run_command, run_logged, why_missing
from kvstore.proof.chaos.hosts.names import network_of_route

TIMEOUT_S: Final = 180.0
_QUERY_TIMEOUT_S: Final = 30.0

Subnet = IPv4Network | IPv6Network


def docker(*words: str, timeout_s: float = TIMEOUT_S, stdin: str | None = None) -> str:
    """Runs a `docker` command, and returns its output. Raises Unavailable."""
    return run_command(
        ["docker", *words], timeout_s, display_name=f"docker {words[0]}", stdin=stdin
    )


def compose_command() -> list[str]:
    """Returns the compose command on this machine. Raises ConfigurationError without Docker."""
    advice = "leave --compose out for a cluster of processes"
    if shutil.which("docker") is None:
        raise ConfigurationError(f"there is no docker command here: install Docker, or {advice}")
    try:
        docker("info", timeout_s=_QUERY_TIMEOUT_S)
    except Unavailable as problem:
        message = f"no Docker engine answers ({problem}): start it, or {advice}"
        raise ConfigurationError(message) from problem
    for command in (["docker", "compose"], ["docker-compose"]):
        with suppress(Unavailable):
            run_command([*command, "version"], _QUERY_TIMEOUT_S, display_name=command[0])
            return command
    raise ConfigurationError(f"there is no docker compose here: install it, or {advice}")


def subnets_in_use() -> list[Subnet]:
    """Returns the subnets of the engine's networks, and of this machine's routes."""
    template = "{{range .IPAM.Config}}{{.Subnet}} {{end}}"
    subnets: list[Subnet] = []
    for network in docker("network", "ls", "--quiet").split():
        with suppress(Unavailable):  # removed meanwhile
            found = docker("network", "inspect", "--format", template, network)
            subnets += [ip_network(each, strict=False) for each in found.split()]
    return [*subnets, *filter(None, map(network_of_route, [] if why_missing("ip") else routes()))]


def read_from_container(container: str, path: PurePosixPath) -> bytes | None:
    """Returns the file at `path` in a container, which need not run; None if there is none."""
    with TemporaryDirectory() as folder, suppress(Unavailable, OSError):
        copy = Path(folder, "copy")
        docker("cp", "--follow-link", f"{container}:{path}", str(copy))
        return copy.read_bytes()
    return None


def open_to_all_users(container: str, folder: PurePosixPath) -> None:
    """Lets every user write to the volume at `folder`, without a program in the image."""
    entry = tarfile.TarInfo(folder.name)
    entry.type, entry.mode = tarfile.DIRTYPE, 0o777
    archive = entry.tobuf(tarfile.PAX_FORMAT) + bytes(tarfile.RECORDSIZE)
    with suppress(Unavailable):  # Docker refuses it inside a read-only mount
        docker("cp", "-", f"{container}:{folder.parent}", stdin=archive.decode())


def save_log(container: str, file: Path) -> None:
    """Appends a container's output to `file`. Raises Unavailable or OSError."""
    run_logged(["docker", "logs", container], file, TIMEOUT_S, display_name="docker logs")
