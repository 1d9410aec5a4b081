"""A simulated connection for backups.

The client opens its backup connection directly, and so bypasses the simulated channels. The
simulation replaces that connection with this one, so that the backup still runs the real client
and node code. This connection delivers all chunks of a stream at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final

from kvstore.client.admin import backup
from kvstore.codec.byteslist import decode_list
from kvstore.proof.simulation.runtime.machine import SimulatedMachine

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import SimulatedCluster

_CONNECT_FUNCTION: Final = "_connect_to_node"
"""The name of the function in the client's backup module that the simulation replaces."""


class _BackupConnection:
    """A connection and its single call: the parts of ClientConnection and ReadStream that backups
    use."""

    def __init__(self, machine: SimulatedMachine, cluster: SimulatedCluster, address: str) -> None:
        self._machine = machine
        self._channel = machine.open_channel(cluster, address)
        self._request = ("", b"")
        self._decode: Callable[[bytes], Any] = bytes
        self._chunks: list[bytes] | None = None

    async def __aenter__(self) -> _BackupConnection:
        return self

    async def __aexit__(self, _kind: object, _error: object, _traceback: object) -> None:
        self._machine.close_channel(self._channel)

    def read_stream(
        self, path: str, request: bytes, decode: Callable[[bytes], Any], _headers: object
    ) -> _BackupConnection:
        """Records the request, which is sent on the first `read`."""
        self._request, self._decode = (path, request), decode
        return self

    async def read(self) -> Any:
        """Returns the next chunk, or None at the end of the stream."""
        if self._chunks is None:
            response = await self._channel.call_path(*self._request, backup.CHUNK_TIMEOUT_S_MIN)
            self._chunks = decode_list(response)[0]
        return self._decode(self._chunks.pop(0)) if self._chunks else None


@contextmanager
def simulated_backups(
    cluster: SimulatedCluster, machines: Sequence[SimulatedMachine]
) -> Iterator[None]:
    """Lets the clients on `machines` make backups for the duration of a run."""

    def connect(_node: object, address: str, _tls: object, _headers: object) -> _BackupConnection:
        loop: object = asyncio.get_running_loop()
        return _BackupConnection(
            next(each for each in machines if each.loop is loop), cluster, address
        )

    real = getattr(backup, _CONNECT_FUNCTION)
    setattr(backup, _CONNECT_FUNCTION, connect)
    try:
        yield
    finally:
        setattr(backup, _CONNECT_FUNCTION, real)
