"""Calls for operators: status, leaders, nodes, scrubs, users, backups and metrics.

Each module implements one of them. Start with `status`, which most others build on.
"""
