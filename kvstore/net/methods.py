"""`Method` objects, each of which describes one RPC.

RPCs are defined only in proto/. A caller identifies an RPC by its request and response types:

SCRUB = Method(admin_pb2.ScrubRequest, admin_pb2.ScrubResponse)
response = await channel.call(SCRUB, request, timeout_s)
"""

import re
from collections.abc import Callable
from copy import copy
from typing import Final

from google.protobuf.message import Message

_WORD: Final = re.compile(r"(?<!^)(?=[A-Z])")


def python_name(method: str) -> str:
    """Returns the name of the handler for an RPC: get_map for GetMap."""
    return _WORD.sub("_", method).lower()


class Method[Q: Message, R: Message]:
    """Describes one RPC: its path, message types and extra headers.

    The path is looked up in the protobuf services by the `request` and `response` types, and by
    `name` if several RPCs share these types.
    """

    __slots__ = ("headers", "is_slow", "name", "on_progress", "path", "request", "response")

    def __init__(self, request: type[Q], response: type[R], name: str = "") -> None:
        wanted = (request.DESCRIPTOR, response.DESCRIPTOR)
        (self.path,) = [
            f"/{service.full_name}/{method.name}"
            for service in request.DESCRIPTOR.file.services_by_name.values()
            for method in service.methods
            if (method.input_type, method.output_type) == wanted and name in ("", method.name)
        ]
        self.name = python_name(self.path.rpartition("/")[2])
        self.request = request
        self.response = response
        self.headers: tuple[tuple[str, str], ...] = ()
        """Extra headers, sent with each call."""
        self.is_slow = False
        """Whether calls are expected to wait for most of their timeout. A connection that carries
        only such calls is pinged rarely."""
        self.on_progress: Callable[[], None] | None = None
        """Called whenever a part of a large request leaves, or one of a response arrives."""

    def reporting(self, on_progress: Callable[[], None]) -> Method[Q, R]:
        """Returns a copy of this RPC whose calls report the parts of large messages."""
        method = copy(self)
        method.on_progress = on_progress
        return method

    def slow(self) -> Method[Q, R]:
        """Returns a copy of this RPC that is marked as slow (`is_slow`), such as a long poll."""
        method = copy(self)
        method.is_slow = True
        return method

    def with_header(self, name: str, value: str) -> Method[Q, R]:
        """Returns a copy of this RPC whose calls carry one more header."""
        method = copy(self)
        method.headers = (*self.headers, (name, value))
        return method

    def __repr__(self) -> str:
        return f"<Method {self.path}>"
