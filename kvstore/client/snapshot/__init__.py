"""Snapshots: reading all partitions as they were at one moment (docs/use/transactions.md).

`snapshot.py` defines the public class. `coordinator.py` pauses the cluster's writes and opens a
point-in-time view of each partition. `views.py` reads from those views.
"""
