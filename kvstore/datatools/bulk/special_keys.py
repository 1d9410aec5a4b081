"""Tells a program's data from the keys that locks, mirrors and Redis gateways keep beside them.

Undo, `restore --replace` and the mirror all ask here, and each decides what to do with a kind. A
gateway may have any prefix (gateways/redis/core/layout.py), so its keys are recognized by their
shape. A registration, or a lock that a Redis client has made, is an ordinary key with a TTL.
"""

import hashlib
import re
from enum import Enum, auto
from typing import Final

from kvstore.client.lock_records import is_lock_record
from kvstore.codec.record import Record
from kvstore.datatools.bulk.rows import is_state_key
from kvstore.gateways.redis.core.buffer import MESSAGE_TTL_S
from kvstore.gateways.redis.core.layout import KeyLayout, ValueType, unpack_value
from kvstore.gateways.redis.tree import layout
from kvstore.gateways.redis.tree.root import id_in_root


class KeyKind(Enum):
    """What a key is for."""

    DATA = auto()
    """This includes the root of a Redis collection, a script, and a gateway's setting."""
    LOCK = auto()
    """A lock, or a part of its queue."""
    MESSAGE = auto()
    """A pub/sub message or a keyspace event. Each put publishes it."""
    MIRROR_STATE = auto()
    """This includes the keys through which gateways coordinate, which are never copied either."""
    CURSOR = auto()
    PAGE = auto()
    """A part of a Redis collection. It changes either together with the root, or as garbage."""
    SWEEPER_STATE = auto()
    """An entry of the registry of collections, a list of garbage pages, or that list's lease."""


_CHANNELS: Final = KeyLayout(b"").channel(b"")
_CURSOR: Final = re.compile(rb"\d%b\d+\Z" % KeyLayout(b"").cursor(0, 0).strip(b"0"))
_COLLECTION_PART: Final = re.compile(
    rb"\d/(%b)\{" % b"|".join((layout.PAGES, layout.REGISTRY, layout.GARBAGE, layout.LEASES))
)
_SCRIPT: Final = re.compile(rb"scripts/([0-9a-f]{40})\Z")
_DATABASE: Final = re.compile(rb"(?:.*?/)??\d\d?/|.*?\d/", re.DOTALL)


def kind_of(key: bytes, record: Record | None) -> KeyKind:
    """Returns the kind of `key`. Only its `record` reveals a lock or a message."""
    if is_state_key(key):
        return KeyKind.MIRROR_STATE
    if part := _COLLECTION_PART.search(key):
        return KeyKind.PAGE if part[1] == layout.PAGES else KeyKind.SWEEPER_STATE
    if _CURSOR.search(key):
        return KeyKind.CURSOR
    if record is not None and is_lock_record(key, record.value):
        return KeyKind.LOCK
    if record is not None and record.expiry_ms and _CHANNELS in key:
        return KeyKind.MESSAGE
    return KeyKind.DATA


def kind_in_backup(key: bytes, saved: Record) -> KeyKind:
    """Returns the kind of a key in a backup, whose records have the TTL that remained. That TTL
    tells a message from a program's key with a similar name."""
    kind = kind_of(key, saved)
    is_lasting = kind is KeyKind.MESSAGE and saved.expiry_ms > 1000 * MESSAGE_TTL_S
    return KeyKind.DATA if is_lasting else kind


def is_internal(key: bytes, *records: Record | None) -> bool:
    """Returns whether `key`, which had `records`, holds no data of its own."""
    return any(kind_of(key, each) is not KeyKind.DATA for each in records or (None,))


def is_gateway_key(key: bytes, record: Record | None) -> bool:
    """Returns whether a Redis gateway may write `key` while it serves only reads.

    These are scripts, cursors, and notifications with their setting.
    """
    if script := _SCRIPT.search(key):
        sha1 = record and hashlib.sha1(record.value, usedforsecurity=False).hexdigest().encode()
        return sha1 in (None, script[1])
    return _CHANNELS in key or _CURSOR.search(key) is not None


def collection_id_in(value: bytes) -> bytes:
    """Returns the id under which the Redis collection in `value` has its pages. The id is empty
    for a collection that fits into its own key, and for any other value."""
    kind, payload = unpack_value(value)
    return b"" if kind is ValueType.STRING else id_in_root(payload)


def has_pages(*records: Record | None) -> bool:
    """Returns whether any of `records` is the root of a Redis collection that spans more keys."""
    return any(collection_id_in(each.value) for each in records if each is not None)


def database_of(key: bytes) -> bytes:
    """Returns the prefix of the Redis database that holds `key`, such as redis/0/. That is certain
    for a page and for the sweeper's state, and a guess for other keys."""
    if part := _COLLECTION_PART.search(key):
        return key[: part.start(1)]
    return found[0] if (found := _DATABASE.match(key)) else key
