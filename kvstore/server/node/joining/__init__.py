"""Finds the cluster to which a starting node belongs, and keeps mistakes from splitting a cluster.

`cluster/starting.py` decides what the node does. The modules here gather its facts, and act.

Before the start, `auto_join.py` chooses the case, with what `discovery.py` and `callers.py` find.
`admission.py` asks for a replica id, with what `arrival.py` finds before each attempt of an empty
node. `cluster_checks.py` compares the settings with the cluster.

While the node runs, `level_gate.py` keeps entries from an initial node that comes late with an
older release, and `../lookout/` looks for a second cluster.
"""
