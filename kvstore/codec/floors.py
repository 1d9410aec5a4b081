"""The argument of a RAISE_FLOORS operation: lower bounds for revisions and fencing tokens.

A restore uses this operation to skip the revisions that the lost cluster may have issued.

```
u64 revision | u64 token                                                      little-endian
```
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from kvstore.codec.byteslist import CodecError

ALL_LOCKS: Final = b""
"""The reserved lock name under which a partition stores the lowest fencing token that it accepts
for any lock. No real lock has this name."""

_FLOORS: Final = Struct("<QQ")


class Floors(NamedTuple):
    """Lower bounds for a partition's revisions and fencing tokens. Neither bound ever decreases."""

    revision: int
    """Later writes get higher revisions."""
    token: int
    """Writes with a lower fencing token are refused."""


def encode_floors(floors: Floors) -> bytes:
    """Encodes the lower bounds for revisions and fencing tokens as a RAISE_FLOORS argument."""
    return _FLOORS.pack(floors.revision, floors.token)


def decode_floors(data: bytes) -> Floors:
    """Decodes a RAISE_FLOORS argument: the lower bounds for revisions and fencing tokens. Raises
    CodecError."""
    if len(data) != _FLOORS.size:
        raise CodecError(f"floors have {len(data)} bytes, not {_FLOORS.size}")
    revision, token = _FLOORS.unpack(data)
    return Floors(revision, token)
