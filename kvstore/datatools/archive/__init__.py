"""Continuous backup, and the restore of a time or a prefix (docs/reference/format-backup.md).

An *archive* is the directory of a continuous backup. Read `names` and `timeline` first. `recorder`
writes an archive, `retention` deletes its old files, and `rebuild` turns one of its times into an
ordinary backup file. `restore` loads such a file into an empty cluster, and `replace` puts a
prefix of a running cluster back to one.
"""
