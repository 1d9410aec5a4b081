"""Finds this container's number in a scaled Docker Compose service.

The number replaces {number} in the settings, which are the same for all containers of the
service. Compose reveals the number only through Docker's DNS. For example, the second container
is named PROJECT_SERVICE_2.NETWORK or PROJECT-SERVICE-2.NETWORK.
"""

import re
import socket
import subprocess
from collections.abc import Mapping
from typing import Final

from kvstore.errors import ConfigurationError

PLACEHOLDER: Final = "{number}"
_NUMBERED: Final = re.compile(r"[_-](\d+)\.")
_TIMEOUT_S: Final = 20


def with_container_number(given: Mapping[str, object]) -> Mapping[str, object]:
    """Returns the settings with `{number}` replaced by this Compose container's number.

    Changes nothing unless the node's name contains `{number}`. Raises ConfigurationError
    if a number is needed and this container has none.
    """
    if PLACEHOLDER not in str(given.get("node_id")):
        return given
    number = _container_number()
    names = [name for name in ("node_id", "data_dir") if name in given]
    return {**given, **{name: str(given[name]).replace(PLACEHOLDER, number) for name in names}}


def _container_number() -> str:
    try:
        address = socket.gethostbyname(socket.gethostname())
        # Python's own lookup would stop at /etc/hosts, which has only the container's id.
        command = ["getent", "-s", "dns", "hosts", address]
        names = subprocess.check_output(command, text=True, timeout=_TIMEOUT_S)  # noqa: S603
    except OSError, subprocess.SubprocessError:
        names = ""
    found = _NUMBERED.search(names)
    if found is None:
        raise ConfigurationError(
            f"node-id has {PLACEHOLDER}, but DNS does not know this machine as a numbered container"
            " of Docker Compose: give the node's full name"
        )
    return found[1]
