"""Transactions: reads, buffered writes, two-phase commit and retries.

Start with `transaction`, which has AsyncTransaction. `attempts` retries it for `run`, `compare`
runs compare-then-write transactions across partitions, and `two_phase` commits both kinds.
"""
