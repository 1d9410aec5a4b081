"""Commands that back up and restore.

`backup.py` defines the commands. Read `backup_jobs.py` and `restore_jobs.py` next.
"""
