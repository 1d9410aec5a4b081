"""Recognizes the keys that an undo must skip, and those that it cannot put back."""

from __future__ import annotations

import re
from typing import Final

from kvstore.client.lock_records import is_lock_record
from kvstore.codec.record import Record
from kvstore.datatools.bulk.rows import is_state_key
from kvstore.redis.core.layout import KeyLayout, ValueType, unpack_value
from kvstore.redis.tree.layout import GARBAGE, LEASES, PAGES, REGISTRY
from kvstore.redis.tree.root import id_in_root

_CHANNELS: Final = KeyLayout(b"").channel(b"")
_CURSORS: Final = KeyLayout(b"").cursor(0, 0).strip(b"0")
_GATEWAY_KEY: Final = re.compile(
    rb"\d(?:/(?:%b)\{|%b\d+\Z)" % (b"|".join((PAGES, REGISTRY, GARBAGE, LEASES)), _CURSORS)
)
_DATABASE: Final = re.compile(rb"(?:.*?/)??\d\d?/|.*?\d/", re.DOTALL)


def is_internal(key: bytes, *records: Record | None) -> bool:
    """Returns whether `key`, which had `records`, holds no data of its own: it is a lock, a pub/sub
    message, the state of a mirror, or a cursor or page of the Redis gateway.

    A page changes either together with its collection's root, or as garbage.
    """
    return bool(is_state_key(key) or _GATEWAY_KEY.search(key)) or any(
        is_lock_record(key, each.value) or (each.expiry_ms and _CHANNELS in key)
        for each in records
        if each is not None
    )


def has_pages(*records: Record | None) -> bool:
    """Returns whether any of `records` is the root of a Redis collection that spans more keys."""
    values = (unpack_value(each.value) for each in records if each is not None)
    return any(kind is not ValueType.STRING and id_in_root(root) for kind, root in values)


def database_of(key: bytes) -> bytes:
    """Returns the prefix of the Redis database that holds `key`, such as redis/0/."""
    return found[0] if (found := _DATABASE.match(key)) else key
