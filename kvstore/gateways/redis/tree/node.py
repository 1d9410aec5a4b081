"""A node of a counted B+ tree, and its encoding."""

import struct
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from typing import Final

PAGE_BYTES: Final = 4096
"""The page size. A larger node is split, unless it has a single entry."""
LINK_WEIGHT: Final = 64
"""The size counted for one child in a branch, which limits a branch to 64 children."""
_LENGTH_BYTES: Final = 4
_HEADER: Final = struct.Struct(">BI")


@dataclass(slots=True)
class TreeNode:
    """A node of a B+ tree: a leaf with entries, or a branch.

    In a branch, each of the parallel lists has one item per child.
    """

    height: int = 0
    """The node's height in the tree; 0 for a leaf."""
    entries: list[bytes] = field(default_factory=list)
    """In a branch, the separators: the first bytes of each child's first entry."""
    counts: list[int] = field(default_factory=list)
    """The number of entries below each child."""
    pages: list[int] = field(default_factory=list)
    checksums: list[int] = field(default_factory=list)

    @property
    def count(self) -> int:
        """The number of entries in or below this node."""
        return sum(self.counts) if self.height else len(self.entries)

    @property
    def weight(self) -> int:
        """The approximate size in bytes, which decides when nodes are split and merged."""
        if self.height:
            return LINK_WEIGHT * len(self.entries)
        return sum(map(len, self.entries)) + _LENGTH_BYTES * len(self.entries)

    def copy_range(self, start: int = 0, stop: int | None = None) -> TreeNode:
        """Returns a new node with the entries or children from `start` to `stop`."""
        cut = slice(start, stop)
        return TreeNode(
            self.height, self.entries[cut], self.counts[cut], self.pages[cut], self.checksums[cut]
        )

    def replace(self, start: int, stop: int, other: TreeNode) -> None:
        """Replaces the entries or children from `start` to `stop` with those of `other`."""
        self.entries[start:stop] = other.entries
        self.counts[start:stop] = other.counts
        self.pages[start:stop] = other.pages
        self.checksums[start:stop] = other.checksums

    def extend(self, other: TreeNode) -> None:
        """Appends the entries or children of `other`."""
        end = len(self.entries)
        self.replace(end, end, other)

    def split(self) -> list[TreeNode]:
        """Splits into nodes of similar size that each fit in a page or hold a single entry."""
        total = self.weight
        if total <= PAGE_BYTES:
            return [self] if self.entries else []
        target = total / -(-total // PAGE_BYTES)
        cuts, filled = [0], 0
        for index, entry in enumerate(self.entries):
            weight = LINK_WEIGHT if self.height else len(entry) + _LENGTH_BYTES
            if filled >= target or (filled and filled + weight > PAGE_BYTES):
                cuts.append(index)
                filled = 0
            filled += weight
        return [
            self.copy_range(start, stop) for start, stop in pairwise([*cuts, len(self.entries)])
        ]

    def encode(self) -> bytes:
        """Returns the stored form of the node."""
        size = len(self.entries)
        numbers = struct.pack(
            f">BI{size}I{3 * len(self.pages)}Q",
            self.height,
            size,
            *map(len, self.entries),
            *self.counts,
            *self.pages,
            *self.checksums,
        )
        return numbers + b"".join(self.entries)


def decode_node(data: bytes, start: int = 0) -> tuple[TreeNode, int]:
    """Returns the node at offset `start`, and the offset of its end.

    Raises struct.error if `data` is too short.
    """
    height, size = _HEADER.unpack_from(data, start)
    links = size if height else 0
    layout, start = f">{size}I{3 * links}Q", start + _HEADER.size
    numbers = struct.unpack_from(layout, data, start)
    ends = list(accumulate(numbers[:size], initial=start + struct.calcsize(layout)))
    if ends[-1] > len(data):
        raise struct.error("the entries are truncated")
    node = TreeNode(height, [data[begin:end] for begin, end in pairwise(ends)])
    if height:
        node.counts = list(numbers[size : 2 * size])
        node.pages = list(numbers[2 * size : 3 * size])
        node.checksums = list(numbers[3 * size :])
    return node, ends[-1]
