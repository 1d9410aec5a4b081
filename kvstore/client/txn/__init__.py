"""Transactions: reads, buffered writes, two-phase commit and retries.

Start with transaction.py, which defines AsyncTransaction. attempts.py implements
`AsyncClient.run`, which retries such a transaction after a conflict. compare.py runs
compare-then-write transactions across partitions. commit/ commits both kinds of
transaction, and large/ those that have to be split into pieces.
"""
