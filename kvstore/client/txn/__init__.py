"""Transactions: reads, buffered writes, two-phase commit and retries."""
