"""One read or write over a blocking socket, for programs that do nothing else.

`kvstore get KEY` would take most of its time to load asyncio, Protocol Buffers and the client. This
module needs none of them: it asks a node for the cluster map, and the leader of the key's partition
for the operation, as the client does. It only knows the usual case. In all others it raises
`NotDone`, and the client takes over.

A write has a stamp (docs/exactly-once.md). If no answer comes, the client sends the write again
under the same one, so that it takes effect once.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import closing
from struct import Struct, error
from typing import Any, Final

from kvstore.codec.routing import key_hash
from kvstore.net.http2.blocking import BlockingConnection, NoAnswer

PATIENCE_S: Final = 1.0
"""A node that takes longer may be paused or cut off. The client asks others, too."""
_MAP_PATIENCE_S: Final = 0.25

# As in kvstore/codec: command, change, results, record and byteslist, which take long to load.
_COMMAND: Final = Struct("<BBHI16sQQQQ")
_TIMED: Final = 1
_KNOWS_HOLDS: Final = 2
_PUT_WITH_LIFETIME: Final = b"\x01\x08"
_RESULT: Final = Struct("<BBBIQ")
_REFUSAL: Final = Struct("<BBQ")
_RECORD: Final = Struct("<BQQQQ")
_LIST_OF_ONE: Final = Struct("<II")
_ABSENT: Final = 0xFFFFFFFF
PUT: Final = 1
DELETE: Final = 2
CHANGE: Final = 3
_WRITE: Final = 1
_READ: Final = 2
_OK: Final = b"\x01"

Node = tuple[str, int]
"""Host and port."""
Found = tuple[bytes, int, int, int, int]
"""Value, version, create revision, revision of the last write, expiry."""


class NotDone(Exception):
    """The usual way is open, and this one is not."""

    def __init__(self, reason: str, identity: bytes | None = None) -> None:
        super().__init__(reason)
        self.identity = identity
        """Under which a write may have been applied; None: nothing was."""


_FAILURES: Final = (NotDone, NoAnswer, OSError, ValueError, LookupError, StopIteration, error)
"""What may come of a node that is down, or speaks otherwise than expected."""


def get(nodes: Sequence[Node], key: bytes) -> Found | None:
    """The record of `key`; None: there is no such key. It asks the first of `nodes` that runs.
    Raises NotDone."""
    try:
        with closing(_Call(nodes, key)) as call:
            return call.get()
    except _FAILURES as problem:
        raise NotDone(str(problem)) from problem


def serves(node: Node) -> bool:
    """Whether `node` says that it serves. Raises NotDone if it does not answer."""
    try:
        with closing(BlockingConnection(node, _MAP_PATIENCE_S)) as connection:
            return connection.call(_CHECK, b"", PATIENCE_S) == _SERVING
    except _FAILURES as problem:
        raise NotDone(str(problem)) from problem


def expiring_put(value: bytes, lifetime_ms: int) -> bytes:
    """The argument of a CHANGE that puts `value` with a lifetime."""
    return _PUT_WITH_LIFETIME + lifetime_ms.to_bytes(8, "little") + value


def write(nodes: Sequence[Node], kind: int, key: bytes, argument: bytes = b"") -> int:
    """Writes `key`, and gives the revision; 0: there was none to delete. Raises NotDone."""
    identity: bytes | None = None
    try:
        with closing(_Call(nodes, key)) as call:
            identity = os.urandom(16)
            return call.write(identity, kind, argument)
    except _FAILURES as problem:
        raise NotDone(str(problem), identity) from problem


class _Call:
    """An operation on one key."""

    def __init__(self, nodes: Sequence[Node], key: bytes) -> None:
        self._key = key
        self._known = {host for host, _port in nodes}
        self._connection = _connected(nodes)
        try:
            answer = self._connection.call(_GET_MAP, b"", _MAP_PATIENCE_S)
            self._map = next(_fields(answer, 1))
            self._find()
        except BaseException:
            self.close()
            raise

    def _find(self) -> None:
        """Finds the partition of the key, and connects to its leader."""
        partitions = list(_fields(self._map, 4))
        self._partition = key_hash(self._key) * len(partitions) >> 64
        leader = next(_fields(partitions[self._partition], 3), 0)
        for node in _fields(self._map, 3):
            if leader and next(_fields(node, 1), 0) == leader:
                host, _colon, port = next(_fields(node, 3)).decode().rpartition(":")
                address = host.strip("[]"), int(port)
                if not (host[0].isdecimal() or host[0] == "[" or host in self._known):
                    raise NotDone("it may take long to look the leader's name up")
                if address != self._connection.address:
                    self._connection.close()
                    self._connection = BlockingConnection(address, _MAP_PATIENCE_S)
                return
        raise NotDone("no leader is known")

    def close(self) -> None:
        """Ends the connection."""
        self._connection.close()

    def get(self) -> Found | None:
        """See the function."""
        answer = self._ask(_READ, _list_of(self._key))
        count, length = _LIST_OF_ONE.unpack_from(answer)
        if count != 1:
            raise NotDone("the answer has no room for the value")
        if length == _ABSENT:
            return None
        _format, *history = _RECORD.unpack_from(answer, _LIST_OF_ONE.size)
        version, created, modified, expiry_ms = history
        value = answer[_LIST_OF_ONE.size + _RECORD.size :]
        return value, version, created, modified, expiry_ms

    def write(self, identity: bytes, kind: int, argument: bytes) -> int:
        """See the function."""
        opened_after = 0
        flags = _KNOWS_HOLDS if next(_fields(self._map, 8), 0) else 0
        flags |= _TIMED if kind == CHANGE else 0
        operation = bytes((kind,)) + _list_of(self._key) + _list_of(argument)
        for _ in range(2):
            head = _COMMAND.pack(3, flags, 0, 1, identity, 1, 1, opened_after, 0)
            result = self._ask(_WRITE, head + operation)
            if result[:2] == b"\x02\x01":  # the partition has forgotten older sessions than that
                opened_after = _REFUSAL.unpack(result)[2]
                continue
            # This raises for any other refusal, which is shorter.
            _format, _outcome, has_extras, _count, revision = _RESULT.unpack_from(result)
            if has_extras and not revision:
                raise NotDone("a transaction holds the key")
            return int(revision)
        raise NotDone("the partition does not take it")

    def _ask(self, kind: int, body: bytes) -> bytes:
        """The result of a section."""
        cluster_id, epoch = next(_fields(self._map, 1)), next(_fields(self._map, 2))
        request = b"".join(
            (
                _field(1, cluster_id),
                b"\x10" + _varint(epoch),
                _field(3, _varint(self._partition)),
                _field(4, _varint(kind)),
                _field(5, body),
            )
        )
        answer = self._connection.call(_BATCH, request, PATIENCE_S)
        if next(_fields(answer, 1)) != _OK:
            raise NotDone("the node does not do it now")
        return next(_fields(answer, 2), b"")


def _connected(nodes: Sequence[Node]) -> BlockingConnection:
    """A connection to the first that is not down."""
    for node in nodes[:-1]:
        try:
            return BlockingConnection(node, _MAP_PATIENCE_S)
        except ConnectionRefusedError:
            continue
    return BlockingConnection(nodes[-1], _MAP_PATIENCE_S)


def _opening(method: str) -> bytes:
    """The header block of a call: literals, and no dynamic table (kvstore/net/http2/headers.py)."""
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": method,
        ":authority": "kvstore",
        "te": "trailers",
        "content-type": "application/grpc",
    }
    texts = (each.encode() for pair in headers.items() for each in pair)
    strings = [bytes((len(text),)) + text for text in texts]
    return b"\x20" + b"".join(
        b"\0" + name + value for name, value in zip(strings[::2], strings[1::2], strict=True)
    )


_CHECK: Final = _opening("/grpc.health.v1.Health/Check")
_SERVING: Final = b"\x08\x01"
_GET_MAP: Final = _opening("/kvstore.v1.Admin/GetMap")
_BATCH: Final = _opening("/kvstore.v1.KV/Batch")


def _list_of(one: bytes) -> bytes:
    return _LIST_OF_ONE.pack(1, len(one)) + one


# --- Protocol Buffers: fields of numbers and of bytes


def _varint(number: int) -> bytes:
    data = bytearray()
    while number > 0x7F:
        data.append(number & 0x7F | 0x80)
        number >>= 7
    data.append(number)
    return bytes(data)


def _field(number: int, data: bytes) -> bytes:
    return bytes((number << 3 | 2,)) + _varint(len(data)) + data


def _fields(message: bytes, wanted: int) -> Iterator[Any]:
    """The values of a field: numbers, or bytes."""
    at = 0
    while at < len(message):
        tag, at = _number(message, at)
        number, at = _number(message, at)
        is_text = tag & 7 == 2
        if tag >> 3 == wanted:
            yield message[at : at + number] if is_text else number
        at += number * is_text


def _number(message: bytes, at: int) -> tuple[int, int]:
    number = shift = 0
    while True:
        byte = message[at]
        number |= (byte & 0x7F) << shift
        at += 1
        if byte < 0x80:
            return number, at
        shift += 7
