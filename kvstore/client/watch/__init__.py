"""Watches: the changes of keys, polled from the nodes once for all watches of a client.

Begin with `watch` (AsyncWatch) and `change`, the public API. `watch_run` starts a watch and has the
shared change stream (`feed`) fill its `inbox`. The feed long-polls the nodes (`poll`) and routes
the events to its `subscribers`. `initial_scan` reads the existing keys for `snapshot_and_watch`.
"""
