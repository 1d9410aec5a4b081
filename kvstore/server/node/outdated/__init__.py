"""Keeps an outdated copy of a node's data out of the cluster (cluster/watermarks.py).

`recorder.py` announces the progress of the commit log, and saves the watermarks. `guard.py` takes a
node out of its groups once it is known to be outdated. `written.py` notes when clients have last
changed each partition, and `starts.py` where each log stood when the node started. `files.py` has
their files.
"""
