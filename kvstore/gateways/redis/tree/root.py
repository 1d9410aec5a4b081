"""The root of a collection, which is stored in the value of the collection's key."""

import struct
from dataclasses import dataclass
from typing import Final

from kvstore.gateways.redis.tree.errors import UnreadableCollection
from kvstore.gateways.redis.tree.node import TreeNode, decode_node

VERSION: Final = 2
VERSION_1_TREES_MAX: Final = 2
"""Only a root with more trees is written as version 2, so release 0.3.0 reads all other roots."""
_HEADER: Final = struct.Struct(">BBBB")


@dataclass(slots=True)
class CollectionRoot:
    """The top nodes of a collection's trees, and the id under which their pages are stored."""

    id: bytes
    """Empty while the collection has no pages."""
    metadata: bytes
    """Metadata that the collection's type defines. At most 255 bytes."""
    nodes: list[TreeNode]

    def copy(self) -> CollectionRoot:
        """Returns a root that may be changed without affecting this one."""
        return CollectionRoot(self.id, self.metadata, [node.copy_range() for node in self.nodes])

    def encode(self) -> bytes:
        """Returns the stored form of the root."""
        version = 1 if len(self.nodes) <= VERSION_1_TREES_MAX else VERSION
        header = _HEADER.pack(version, len(self.id), len(self.metadata), len(self.nodes))
        return b"".join([header, self.id, self.metadata, *map(TreeNode.encode, self.nodes)])


def decode_root(payload: bytes) -> CollectionRoot:
    """Returns the root that `payload` encodes, or raises UnreadableCollection."""
    try:
        version, id_bytes, metadata_bytes, trees = _HEADER.unpack_from(payload)
        if not 1 <= version <= VERSION:
            raise UnreadableCollection(
                f"the collection has format version {version}; upgrade this gateway to read it"
            )
        id_end = _HEADER.size + id_bytes
        offset = id_end + metadata_bytes
        root = CollectionRoot(payload[_HEADER.size : id_end], payload[id_end:offset], [])
        for _ in range(trees):
            node, offset = decode_node(payload, offset)
            root.nodes.append(node)
    except struct.error:
        raise UnreadableCollection("the collection is damaged: its root is truncated") from None
    return root


def id_in_root(payload: bytes) -> bytes:
    """Returns the id in an encoded root, without decoding or checking the rest."""
    return payload[_HEADER.size : _HEADER.size + payload[1]] if len(payload) > 1 else b""
