"""CLIENT TRACKING: tells clients when the keys in their local caches have changed.

A needless invalidation is harmless, and a missing one is not, so every doubt ends in one.
"""
