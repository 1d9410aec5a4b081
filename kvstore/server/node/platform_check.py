"""Checks for the dependencies that nodes need and clients do not, which some platforms lack."""

from __future__ import annotations

from importlib.util import find_spec

from kvstore.errors import ConfigurationError


def check_node_platform() -> None:
    """Raises ConfigurationError if this platform cannot run a node or read a node's data."""
    if _is_missing("fcntl"):
        raise ConfigurationError(
            "nodes do not run on Windows: run this command or test on Linux or in WSL. Clients"
            " work here, for example with the cluster that `docker compose up` starts"
        )
    if _is_missing("rocksdict"):
        raise ConfigurationError(
            "nodes need rocksdict, which kvstore installs only on Linux and macOS on x86-64"
            " and ARM64, with Python 3.14: run nodes on such a system, or build a wheel of"
            " rocksdict from its repository"
        )


def _is_missing(module: str) -> bool:
    try:
        return find_spec(module) is None
    except ImportError:
        return True
