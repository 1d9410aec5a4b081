"""The result of a merged scan, in which one node reads a range from all partitions.

```
result     u32 n | n × u64 applied index | n × u64 its term | n × u64 revision | a page (scan.py)
refusal    u8 reason
```

The page has all keys of the range, or as many as the scan's limit asks for.
"""

from collections.abc import Sequence
from enum import IntEnum, unique
from struct import Struct
from typing import Final, NamedTuple

from kvstore.codec.byteslist import CodecError, u64s
from kvstore.codec.scan import Page, decode_page, encode_page

MERGED_PARTITIONS_MAX: Final = 64
MERGED_KEYS_MAX: Final = 4096
MERGED_BYTES_MAX: Final = 512 << 10
"""The limits of a merged scan, which holds up the node's event loop until it ends. The leaders read
anything larger in parallel, page by page."""
_COUNT: Final = Struct("<I")


@unique
class Fallback(IntEnum):
    """Why a node leaves a scan to the leaders. The values are sent over the wire."""

    LAYOUT = 1
    """The node lacks a partition, there are too many partitions, or an upgrade is unfinished."""
    LEASES = 2
    """Leaders that hold leases need one round trip less."""
    LEADER_UNCONFIRMED = 3
    """The reports of the nodes do not prove who leads some partition."""
    BEHIND = 4
    """A replica lacks committed entries, or is installing a snapshot."""
    SLOW_DISK = 5
    """The scan would wait too long for this node to sync committed entries."""
    SCRUB = 6
    """A scrub has found that replicas differ, and could not tell which one is right."""
    INTENT = 7
    """A transaction across partitions has prepared a write in the range."""
    TOO_LARGE = 8
    """The range has too many keys or bytes, or reading it takes too long."""
    DISTANT_LEADER = 9
    """This node would wait for a distant leader, but each leader needs only its nearest peer."""


class MergedPage(NamedTuple):
    """A page of all partitions, with the position at which each partition was read."""

    page: Page
    indexes: Sequence[int]
    terms: Sequence[int]
    revisions: Sequence[int]


def encode_merged_page(merged: MergedPage) -> bytes:
    """Encodes the result of a merged scan."""
    count = len(merged.indexes)
    positions = u64s(3 * count).pack(*merged.indexes, *merged.terms, *merged.revisions)
    return b"".join((_COUNT.pack(count), positions, encode_page(merged.page)))


def decode_merged_page(data: bytes) -> MergedPage:
    """Decodes the result of a merged scan. Raises CodecError if `data` is malformed."""
    count, end = partitions_in(data), merged_page_at(data)
    if not 0 < count <= MERGED_PARTITIONS_MAX or len(data) < end:
        raise CodecError(f"{len(data)} bytes are not a merged page of {count} partitions")
    numbers = u64s(3 * count).unpack_from(data, _COUNT.size)
    page = decode_page(data[end:])
    return MergedPage(page, numbers[:count], numbers[count : 2 * count], numbers[2 * count :])


def merged_page_at(result: bytes) -> int:
    """Returns the offset of the page in the encoded `result`."""
    return _COUNT.size + 24 * partitions_in(result)


def partitions_in(result: bytes) -> int:
    """Returns the number of partitions that the encoded `result` covers."""
    return int.from_bytes(result[: _COUNT.size], "little")
