"""Loses the responses to applied writes, on a connection through the fault proxy.

Cutting all traffic to the client would not do. Before a write is applied, the client may need the
cluster map, a redirect to the leader, or a transaction's reads and prepares. So the filter follows
the HTTP/2 frames, and replaces only the last frame of an applied write's response with a stream
reset. The caller discards the incomplete response, and both ends still agree on flow control.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from kvstore.codec.command import OPERATIONS, OperationKind, Origin, kinds_of
from kvstore.codec.results import Results, decode_results
from kvstore.codec.steps import decode_step_result
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.local.proxy import ConnectionFilter
from kvstore.net.http2 import frames
from kvstore.net.http2.frames import ErrorCode, FrameType
from kvstore.net.http2.headers import HeaderBlockReader
from kvstore.operations.operation import WRITE_RPCS

_BATCH: Final = "/kvstore.v1.KV/Batch"
_PLAIN_WRITES: Final = frozenset((*WRITE_RPCS, "/kvstore.v1.KV/Transaction"))
_MESSAGE_AT: Final = 5
"""A gRPC message follows a compression flag and its length."""


@dataclass(slots=True)
class _Call:
    """An open call that may write, with the data that it has carried so far."""

    path: str
    request: bytearray = field(default_factory=bytearray)
    response: bytearray = field(default_factory=bytearray)

    def has_written(self) -> bool:
        """Returns whether the complete response acknowledges a write."""
        if self.path != _BATCH or not self.response:
            return bool(self.response)  # a failed call has no message
        request = kv_pb2.BatchRequest.FromString(bytes(self.request[_MESSAGE_AT:]))
        response = kv_pb2.BatchResponse.FromString(bytes(self.response[_MESSAGE_AT:]))
        return any(
            _has_changed_keys(request.bodies[at], response.results[at])
            for at, status in enumerate(response.statuses)
            if status == kv_pb2.SECTION_STATUS_OK and request.kinds[at] == kv_pb2.SECTION_KIND_WRITE
        )


def _has_changed_keys(command: bytes, encoded_results: bytes) -> bool:
    """Returns whether `command` changed a key. Of a two-phase commit, only the decision counts."""
    results = decode_results(encoded_results)
    if not isinstance(results, Results):
        return False
    for at, kind in enumerate(map(OperationKind, kinds_of(command))):
        if OPERATIONS[kind].origin is Origin.CLIENT and results.revisions[at]:
            return True
        extra = results.extras[at] if results.extras else None
        if kind is OperationKind.COMMIT and extra and decode_step_result(extra).writes:
            return True
    return False


class ResponseLoser(ConnectionFilter):
    """Loses the responses to the writes that begin and end while `is_losing` returns true."""

    def __init__(self, is_losing: Callable[[], bool]) -> None:
        self._is_losing = is_losing
        self._preface_left = len(frames.PREFACE)
        self._requests = bytearray()
        self._responses = bytearray()
        self._header_block = b""
        self._headers = HeaderBlockReader()
        self._calls: dict[int, _Call] = {}

    def forward(self, chunk: bytes) -> bytes:
        """Records the calls that may write, and returns `chunk` unchanged."""
        self._requests += chunk[self._preface_left :]
        self._preface_left = max(0, self._preface_left - len(chunk))
        for kind, flags, stream, payload in _take_frames(self._requests):
            if kind in (FrameType.HEADERS, FrameType.CONTINUATION):
                self._header_block += frames.without_padding(flags, payload)
                if flags & frames.END_HEADERS:
                    self._begin_call(stream)
            elif kind == FrameType.DATA and stream in self._calls:
                self._calls[stream].request += frames.without_padding(flags, payload)
            elif kind == FrameType.RST_STREAM:
                self._calls.pop(stream, None)
        return chunk

    def backward(self, chunk: bytes) -> bytes:
        """Returns the frames that `chunk` completes, with a reset for each lost response."""
        self._responses += chunk
        return b"".join(self._response_frame(*each) for each in _take_frames(self._responses))

    def _begin_call(self, stream: int) -> None:
        block, self._header_block = self._header_block, b""
        path = self._headers.read(block).get(":path", "")  # later blocks may refer to this one
        if self._is_losing() and (path == _BATCH or path in _PLAIN_WRITES):
            self._calls[stream] = _Call(path)

    def _response_frame(self, kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        if call := self._calls.get(stream):
            if kind == FrameType.DATA:
                call.response += payload
            elif kind == FrameType.RST_STREAM:
                del self._calls[stream]
            elif flags & frames.END_STREAM:
                del self._calls[stream]
                if self._is_losing() and call.has_written():
                    return frames.reset_stream(stream, ErrorCode.INTERNAL_ERROR)
        return frames.frame(kind, flags, stream, payload)


def _take_frames(buffer: bytearray) -> Iterator[tuple[int, int, int, bytes]]:
    """Removes the complete frames from `buffer`, and yields their type, flags, stream and data."""
    while len(buffer) >= frames.HEADER_BYTES:
        upper, lower, kind, flags, stream = frames.HEADER.unpack_from(buffer)
        end = frames.HEADER_BYTES + (upper << 16 | lower)
        if len(buffer) < end:
            return
        payload = bytes(buffer[frames.HEADER_BYTES : end])
        del buffer[:end]
        yield kind, flags, stream & frames.STREAM_MASK, payload
