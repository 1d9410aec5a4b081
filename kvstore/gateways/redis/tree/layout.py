"""The cluster keys under which Redis collections store their pages and bookkeeping data.

Pages are the stored nodes of a collection's tree. The bookkeeping data includes a registry of
all collections. These keys lie in a reserved key range of each Redis database.
"""

import re
import secrets
import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

RESERVED: Final = b"\xff\xff"
"""The bytes after a database's prefix that mark internal keys, which are not Redis keys."""
PAGES: Final = RESERVED + b"p"
REGISTRY: Final = RESERVED + b"o"
"""The registry that maps each collection id to the key that holds the collection."""
GARBAGE: Final = RESERVED + b"g"
"""Lists of pages that the sweeper deletes, unless the list has a lease."""
LEASES: Final = RESERVED + b"l"

_PAGES_PER_LIST: Final = 8192
_TAG_BYTES_MAX: Final = 200
_RANDOM_BYTES: Final = 12
_HASH_TAG: Final = re.compile(rb"[^{]*\{([^}]+)\}")
_SWEEPER_KEY: Final = re.compile(rb"/(?:%b|%b)\{" % (REGISTRY, GARBAGE))


class RootLocation(NamedTuple):
    """Where a collection is stored. Its root is the value of the key `database + key`."""

    database: bytes
    """The prefix of the database."""
    key: bytes


def is_sweeper_key(key: bytes) -> bool:
    """Returns whether the sweeper uses `key` to find unused pages, which it deletes.

    Such keys are the entries of the collection registry and the lists of garbage pages,
    under any prefix. A tool that copies a database must write these keys last. Otherwise a
    sweeper could act on a copy that is still incomplete.
    """
    return _SWEEPER_KEY.search(key) is not None


def new_collection_id(location: RootLocation) -> bytes:
    """Returns a unique id for a new collection. The id becomes part of its pages' keys.

    The id contains a hash tag (a `{...}` part that determines a key's partition), which
    puts the pages in the same partition as the collection's own key. If that key cannot be
    expressed as a tag, a random tag at least keeps all pages in one partition.
    """
    unique = _random_hex()
    stored = location.database + location.key
    tagged = _HASH_TAG.match(stored)
    tag = tagged[1] if tagged else stored
    if len(tag) > _TAG_BYTES_MAX or b"}" in tag:
        tag = unique
    return b"{%b}%b" % (tag, unique)


def new_page_number() -> int:
    """Returns a new page number. It is random, so concurrent transactions do not collide."""
    return secrets.randbits(64)


def page_key(database: bytes, collection_id: bytes, page: int) -> bytes:
    """Returns the cluster key of a collection's page (a stored B+ tree node)."""
    return b"%b%b%b%016x" % (database, PAGES, collection_id, page)


def new_garbage_lists(
    collection_id: bytes, pages: Sequence[int]
) -> Iterator[tuple[bytes, Sequence[int]]]:
    """Divides the numbers of `pages` into garbage lists, and yields each with a unique name.

    A list's lease, which keeps the sweeper from deleting its pages, has the same name.
    """
    for start in range(0, len(pages), _PAGES_PER_LIST):
        yield collection_id + _random_hex(), pages[start : start + _PAGES_PER_LIST]


def garbage_list_owner(name: bytes) -> bytes:
    """Returns the id of the collection that the garbage list `name` belongs to.

    A garbage list names pages of a collection that are waiting to be deleted.
    """
    return name[: -2 * _RANDOM_BYTES]


def encode_garbage_list(pages: Sequence[int]) -> bytes:
    """Encodes the numbers of `pages` that the sweeper is to delete, as a garbage list's value."""
    return struct.pack(f">{len(pages)}Q", *pages)


def decode_garbage_list(value: bytes) -> tuple[int, ...]:
    """Returns the page numbers in a garbage list."""
    return struct.unpack_from(f">{len(value) // 8}Q", value)


def _random_hex() -> bytes:
    return secrets.token_hex(_RANDOM_BYTES).encode()
