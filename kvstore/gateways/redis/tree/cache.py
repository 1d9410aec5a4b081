"""The pages that a gateway has read or written recently."""

from collections import OrderedDict
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from kvstore.gateways.redis.tree.layout import RootLocation
from kvstore.gateways.redis.tree.node import TreeNode
from kvstore.gateways.redis.tree.root import CollectionRoot, decode_root

CACHE_BYTES: Final = 32 << 20
_ROOTS_MAX: Final = 64
_ROOT_BYTES_MAX: Final = 32 << 10
_OBJECT_BYTES: Final = 64
"""The approximate memory that Python adds to each entry."""


class TreePage(NamedTuple):
    """One version of a B+ tree node, with its stored bytes and their checksum.

    The node is shared, and must not be modified.
    """

    node: TreeNode
    data: bytes
    checksum: int

    @classmethod
    def from_node(cls, node: TreeNode) -> TreePage:
        """Returns the page that stores `node`."""
        data = node.encode()
        return cls(node, data, xxh3_64_intdigest(data))

    @property
    def memory_bytes(self) -> int:
        """The approximate memory that the page occupies."""
        return 2 * len(self.data) + _OBJECT_BYTES * (len(self.node.entries) + 8)


class PageCache:
    """Keeps the most recently used pages (stored tree nodes) of collections.

    The cache needs no invalidation: a reader knows the page's current checksum from the parent
    node, and gets only a version with that checksum.
    """

    def __init__(self, bytes_max: int = CACHE_BYTES) -> None:
        self._pages: OrderedDict[bytes, TreePage] = OrderedDict()
        self._free_bytes = bytes_max
        self._roots: dict[RootLocation, tuple[bytes, CollectionRoot]] = {}
        """The last root that was used at each location, encoded and decoded."""

    def decode_root(self, location: RootLocation, payload: bytes) -> CollectionRoot:
        """Returns a copy of the root that `payload` encodes. Raises UnreadableCollection."""
        known = self._roots.get(location)
        if known is not None and known[0] == payload:
            return known[1].copy()
        root = decode_root(payload)
        self.put_root(location, payload, root.copy())
        return root

    def put_root(self, location: RootLocation, payload: bytes, root: CollectionRoot) -> None:
        """Remembers that `payload` encodes `root`, which must not be modified afterwards."""
        self._roots.pop(location, None)
        if len(payload) <= _ROOT_BYTES_MAX:
            self._roots[location] = payload, root
            if len(self._roots) > _ROOTS_MAX:
                del self._roots[next(iter(self._roots))]

    def get(self, key: bytes, checksum: int) -> TreePage | None:
        """Returns the page under `key` if the cached version has this checksum."""
        page = self._pages.get(key)
        if page is None or page.checksum != checksum:
            return None
        self._pages.move_to_end(key)
        return page

    def put(self, key: bytes, page: TreePage) -> None:
        """Adds `page`, and evicts the least recently used pages if the cache is full."""
        self.discard(key)
        self._pages[key] = page
        self._free_bytes -= page.memory_bytes
        while self._free_bytes < 0:
            self.discard(next(iter(self._pages)))

    def discard(self, key: bytes) -> None:
        """Removes the page under `key`, if any."""
        page = self._pages.pop(key, None)
        if page is not None:
            self._free_bytes += page.memory_bytes
