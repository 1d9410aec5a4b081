"""Follows a cluster from state to state, for mirrors and continuous backups."""
