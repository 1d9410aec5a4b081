"""The consumer groups of streams: how they are stored, and their commands.

Groups are more trees of their stream. Delivery and acknowledgement then commit like any change of a
collection, and RENAME, TTLs and the sweeper need nothing extra. Such a root has a new version
rather than a new type byte, because release 0.3.0 would read an unknown type as a string and sweep
its pages.
"""
