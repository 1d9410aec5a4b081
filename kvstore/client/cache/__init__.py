"""The near cache: a client-side cache of reads, which a watch keeps up to date.

Begin with `near_cache`, which decides when an entry may serve a read. `near_stream` invalidates
entries, and `near_prefixes` chooses the prefixes to watch.
"""
