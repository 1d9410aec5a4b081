"""Keeps a standby cluster at a recent state of another cluster, and switches over to the standby.

This package is a layer on the client: nodes know nothing of mirrors. Read `mirror` first.

If two mirrors write to one standby, the one that started last wins, by a fencing token. A lock
would make each restart wait for a TTL.

`promote` needs no source, and one compare-and-set decides a switchover, so there are never two
writable clusters (datatools/mirror/ownership.py).
"""
