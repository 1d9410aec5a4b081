"""Hash tags, which select the part of a key that determines its partition. They can never change.

A key's *routing key* is the part that is hashed: the bytes between the first `{` and the next `}`.
So keys with the same hash tag, such as `{user:7}/name` and `{user:7}/mail`, share a partition. If
either brace is missing or the tag is empty (`{}`), the whole key is hashed. These are the rules of
Redis Cluster's hash tags.

The CLI's fast path loads this module, so unlike `routing.py` it is not compiled.
"""

from __future__ import annotations


def routing_key(key: bytes) -> bytes:
    """Returns the hash tag of `key`, or the whole key if it has none."""
    opening = key.find(b"{")
    if opening < 0:
        return key
    closing = key.find(b"}", opening + 1)
    if closing <= opening + 1:  # missing, or an empty tag
        return key
    return key[opening + 1 : closing]
