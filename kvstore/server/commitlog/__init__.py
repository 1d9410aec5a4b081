"""The commit log: a segmented write-ahead log shared by all groups of a node, independent of Raft.

Read in this order: options, log_format (encoding), log_writer, log_reader, recovery, commit_log.
The format is described in docs/internals/format-commit-log.md.
"""
