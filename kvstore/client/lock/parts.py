"""Tells a lock's own key from the keys of its queue."""

from enum import Enum, auto

from kvstore.client.lock_records import QUEUE_MARKER, is_lock_record
from kvstore.codec.locks import has_lock_mark


class LockPart(Enum):
    """What a key is to a lock (lock_queue.py)."""

    LOCK = auto()
    MARKER = auto()
    ENTRY = auto()


def lock_part(key: bytes, value: bytes) -> LockPart | None:
    """Returns which part of a lock the full `key` with `value` is, or None for ordinary data."""
    if not is_lock_record(key, value):
        return None
    if value == QUEUE_MARKER:
        return LockPart.MARKER
    return LockPart.LOCK if has_lock_mark(value) else LockPart.ENTRY
