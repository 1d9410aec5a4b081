"""The Admin service: status, joining, moves, users and backups."""
