"""CLIENT TRACKING: tells clients when the keys in their local caches have changed.

A needless invalidation is harmless, but a missing or an early one is not. So every doubt ends in an
invalidation after the reply (table.py).
"""
