"""Periodic jobs that drive the host from outside: compaction, balancing, moves and cleanup."""
