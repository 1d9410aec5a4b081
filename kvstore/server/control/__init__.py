"""Periodic jobs that drive the host from outside: compaction, balancing, moves and cleanup.

Each module stands alone. To follow a partition's move, read rebalancer.py, membership.py, moves.py
and replica_gc.py, in this order.
"""
