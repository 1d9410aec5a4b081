"""Reads and writes backup files (docs/reference/format-backup.md), synchronously and without a
cluster.

Read `file_format` first, then `writer` and `reader`. `increment_file` is for continuous backups.
"""
