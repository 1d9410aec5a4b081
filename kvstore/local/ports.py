"""Chooses free ports, so that the local clusters of one machine never get the same one.

A port also looks free while its node is starting or down. So all processes of a user take their
ports in turn, from one counter. The ports lie outside the ephemeral range, or an outgoing
connection could take the port of a node that is briefly down.
"""

import os
import random
import socket
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError

FREE_PORT_MIN: Final = 10_000
"""The lowest port that is chosen automatically."""
PORT_MAX: Final = 65_535
_CANDIDATES_MAX: Final = 15_000
_STRIDE: Final = 7919
"""A prime, so that every port gets its turn. `local add` would continue a run of adjacent ports."""
_ATTEMPTS_MAX: Final = 1000
_EPHEMERAL: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
_COUNTER: Final = "/tmp/kvstore-ports-{user}"  # noqa: S108 - ports belong to the machine, not to TMPDIR


def is_port_free(host: str, port: int) -> bool:
    """Returns whether a node could listen on `host`:`port` now."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        # Like the node, ignore lingering connections of an earlier process.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
            probe.listen(1)
        except OSError:
            return False
    return True


def free_ports(host: str, count: int) -> list[int]:
    """Returns `count` distinct free ports. Raises ConfigurationError if it finds too few."""
    candidates = _candidates()
    found: list[int] = []
    for _ in range(_ATTEMPTS_MAX):
        if len(found) == count:
            return found
        port = candidates[_take_turn(len(candidates)) * _STRIDE % len(candidates)]
        if port not in found and is_port_free(host, port):
            found.append(port)
    raise ConfigurationError(f"{count} free ports were not found on {host}; name a --base-port")


def consecutive_ports(base_port: int, count: int) -> list[int]:
    """Returns `count` ports from `base_port` on. Raises ConfigurationError if out of range."""
    if not 1 <= base_port <= PORT_MAX - count + 1:
        raise ConfigurationError(
            f"base-port is {base_port}; for {count} nodes the limit is 1 to {PORT_MAX - count + 1}"
        )
    return list(range(base_port, base_port + count))


@cache
def _candidates() -> list[int]:
    low, high = 32_768, 65_535  # the fallback covers the ranges of Linux and macOS
    with suppress(OSError, ValueError):
        low, high = map(int, _EPHEMERAL.read_text().split())
    every = range(FREE_PORT_MIN, PORT_MAX + 1)
    return ([port for port in every if not low <= port <= high] or list(every))[:_CANDIDATES_MAX]


def _take_turn(turns: int) -> int:
    """Returns the next of `turns` numbers, or a random one if the counter cannot be used."""
    turn = random.randrange(turns)  # also the counter's start, which keeps users apart
    with suppress(ImportError, OSError):
        import fcntl  # noqa: PLC0415 - not on Windows

        flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW
        counter = os.open(_COUNTER.format(user=os.geteuid()), flags, 0o600)
        try:
            # Anybody may have created the file, to block us or to have another overwritten.
            found = os.fstat(counter)
            if found.st_uid == os.geteuid() and found.st_nlink == 1:
                fcntl.flock(counter, fcntl.LOCK_EX)
                if stored := os.pread(counter, 2, 0):
                    turn = (int.from_bytes(stored) + 1) % turns
                os.pwrite(counter, turn.to_bytes(2), 0)
        finally:
            os.close(counter)
    return turn
