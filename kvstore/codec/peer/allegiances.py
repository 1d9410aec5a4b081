"""The encoding of the allegiances in a node's report (cluster/raft/read_indexes.py).

```
list of   u32 group | u64 member | u64 term | u64 leader | a leader's configuration, or nothing
```

Both directions are cached, because allegiances change only with elections and moves.
"""

from functools import lru_cache
from struct import Struct, error
from typing import Final

from kvstore.cluster.raft.configuration_format import decode_configuration, encode_configuration
from kvstore.cluster.raft.read_indexes import Allegiance
from kvstore.codec.byteslist import CodecError, decode_list, encode_list

_ROW: Final = Struct("<IQQQ")


@lru_cache(maxsize=16)
def encode_allegiances(allegiances: tuple[Allegiance, ...]) -> bytes:
    """Encodes the allegiances of a node's replicas."""
    return encode_list(
        [
            _ROW.pack(each.group, each.member, each.term, each.leader)
            + (b"" if each.configuration is None else encode_configuration(each.configuration))
            for each in allegiances
        ]
    )


@lru_cache(maxsize=16)
def decode_allegiances(data: bytes) -> tuple[Allegiance, ...]:
    """Decodes the allegiances of a node's replicas. Raises CodecError if `data` is malformed."""
    try:
        return tuple([_decode_row(row) for row in decode_list(data)[0]])
    except (error, ValueError) as problem:
        raise CodecError(f"a report is unreadable: {problem}") from problem


def _decode_row(row: bytes) -> Allegiance:
    group, member, term, leader = _ROW.unpack_from(row)
    rest = row[_ROW.size :]
    return Allegiance(group, member, term, leader, decode_configuration(rest) if rest else None)
