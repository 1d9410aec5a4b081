"""The part of a key that decides its partition: what clients and nodes must agree on forever.

A key's *routing key* is what is hashed. It is the part between the first `{` and the first `}`
after it, so that keys with the same tag share a partition: `{user:7}/name` and `{user:7}/mail`.
Where one of the two is missing, or nothing stands between them (`{}`), it is the whole key. These
are the rules of Redis Cluster's hash tags.

Short commands load this module, so it is not compiled. `routing.py` is.
"""

from __future__ import annotations


def routing_key(key: bytes) -> bytes:
    """The part of `key` that decides its partition."""
    opening = key.find(b"{")
    if opening < 0:
        return key
    closing = key.find(b"}", opening + 1)
    if closing <= opening + 1:  # missing, or an empty tag
        return key
    return key[opening + 1 : closing]
