"""Watches, which report changes of keys. All watches of a client share their polls of the nodes.

Begin with the public API in watch.py (AsyncWatch) and change.py. watch_run.py starts a watch
and subscribes it to the client's shared change stream (feed.py). That stream long-polls the
nodes (poll.py), and routes the events to its subscribers (subscribers.py). Each watch buffers
its changes in an inbox (inbox.py). initial_scan.py reads the existing keys for
`snapshot_and_watch`.
"""
