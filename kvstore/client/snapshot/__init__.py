"""Snapshots: reading all partitions as they were at one moment (docs/snapshots.md).

`snapshot` has the public class. `taking` pauses the cluster and opens a point-in-time view of each
partition, and `views` reads from those views.
"""
