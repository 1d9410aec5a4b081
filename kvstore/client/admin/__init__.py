"""Calls for operators: status, leaders, nodes, scrubs, users, backups and metrics."""
