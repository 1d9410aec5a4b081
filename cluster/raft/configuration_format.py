"""The encoding of a configuration: the payload of a MEMBERSHIP entry, on disk and on the wire.

```
u8 version = 1 | voters | outgoing | learners | demoted       each: u16 n | n × u64 replica, sorted
```

All integers are little-endian. The encoding is canonical: equal configurations have equal bytes.
"""

from collections.abc import Iterable
from itertools import pairwise
from struct import Struct, pack, unpack_from
from typing import Final

from kvstore.cluster.ids import MemberId
from kvstore.cluster.raft.configuration import Configuration

_VERSION: Final = 1
_COUNT: Final = Struct("<H")


def encode_configuration(configuration: Configuration) -> bytes:
    """Returns the canonical encoding of `configuration`."""
    return bytes([_VERSION]) + b"".join(
        _encode_set(each)
        for each in (
            configuration.voters,
            configuration.outgoing,
            configuration.learners,
            configuration.demoted,
        )
    )


def decode_configuration(payload: bytes) -> Configuration:
    """Decodes a configuration. Raises ValueError unless `payload` is a canonical encoding."""
    if not payload or payload[0] != _VERSION:
        raise ValueError(f"not a configuration of version {_VERSION}: {payload[:8].hex()}")
    sets: list[frozenset[MemberId]] = []
    position = 1
    for _ in range(4):
        members, position = _decode_set(payload, position)
        sets.append(members)
    if position != len(payload):
        raise ValueError(f"{len(payload) - position} bytes follow the configuration")
    return Configuration(*sets)


def _encode_set(replicas: Iterable[MemberId]) -> bytes:
    ascending = sorted(replicas)
    return _COUNT.pack(len(ascending)) + pack(f"<{len(ascending)}Q", *ascending)


def _decode_set(payload: bytes, position: int) -> tuple[frozenset[MemberId], int]:
    start = position + _COUNT.size
    if start > len(payload):
        raise ValueError("the configuration ends early")
    (count,) = _COUNT.unpack_from(payload, position)
    end = start + 8 * count
    if end > len(payload):
        raise ValueError("the configuration ends early")
    ids = unpack_from(f"<{count}Q", payload, start)
    if any(one >= other for one, other in pairwise(ids)):
        raise ValueError(f"the replicas {ids} are not in ascending order")
    return frozenset(map(MemberId, ids)), end
