"""Calls for operators: status, leaders, nodes, scrubs, users, backups and metrics.

Each module implements one topic. Start with `status`, which most others build on.
"""
