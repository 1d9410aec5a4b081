"""What a service gives the server for each of its methods."""

from asyncio import Future
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any


class PendingResponse:
    """The response to a call that only waits for one future, and therefore needs no task."""

    __slots__ = ("future",)

    def __init__(self, future: Future[Any]) -> None:
        self.future = future
        """The server cancels this future if the call is cancelled."""

    def response(self) -> Any:
        """Builds the response once `future` is done, or raises CallFailed.

        Returns None to have the call served again from its start, by `Handler.serve`.
        """
        raise NotImplementedError

    def abandon(self) -> None:
        """Releases the call's resources. Called instead of `response` if `future` was cancelled."""


@dataclass(frozen=True, slots=True)
class Handler:
    """How the server serves one gRPC method: the handler function, its message codecs and its
    limits. The function raises CallFailed to end the call with an error status."""

    serve: Callable[[Any, Any], Awaitable[Any]]
    """The handler function, which is called with the request and the ServedCall."""
    decode: Callable[[bytes], Any]
    encode: Callable[[Any], bytes]
    is_client_streaming: bool = False
    """Client streaming: `serve` gets None as its request, and reads the messages from the call."""
    is_server_streaming: bool = False
    """Server streaming: `serve` writes its responses to the call, and returns None."""
    request_bytes_max: Callable[[], int] | None = None
    """Returns the size limit of a request, which is checked before the request is buffered or
    decompressed. None: MESSAGE_BYTES_MAX."""
    node_id: str = ""
    """The serving node, which refuses calls meant for another node. If empty, it refuses none."""
    cluster_id: Callable[[], str] | None = None
    """Returns the id of the serving node's cluster, which is empty until the node has a map."""
    begin: Callable[[Any, Any], PendingResponse | None] | None = None
    """An optional fast path that starts a small request without a task, with the same arguments as
    `serve`. If it returns None, it has done nothing, and `serve` handles the call. Any check that
    wraps `serve` must wrap this too."""
