"""Checks that the operating system can run nodes. Clients also run on Windows."""

from importlib.util import find_spec

from kvstore.errors import ConfigurationError


def check_node_platform() -> None:
    """Raises ConfigurationError if this operating system cannot run a node or read its data."""
    if _is_missing("fcntl"):
        raise ConfigurationError(
            "nodes do not run on Windows: run this command or test on Linux or in WSL. Clients"
            " work here, for example with the cluster that `docker compose up` starts"
        )


def _is_missing(module: str) -> bool:
    try:
        return find_spec(module) is None
    except ImportError:
        return True
