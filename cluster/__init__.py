"""The cluster's decision logic: consensus (raft/), partitioning (partition/), failure detection.

This package is pure: it has no I/O, clock, threads or randomness of its own. Callers pass in time
as ticks and randomness as a `random.Random`. Work to do is returned as values, which the rest of
`kvstore` carries out. Start with ids.py, then raft/.
"""
