"""The Admin service: status, joining, moves, users and backups.

Begin with `admin_service.py`. Calls that change the cluster go through `meta_calls.py`, which
passes them to the leader of the meta group.
"""
