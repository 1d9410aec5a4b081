"""Transactions that do not fit into one log entry per partition."""
