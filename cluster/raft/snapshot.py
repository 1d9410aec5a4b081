"""Snapshot metadata (dissertation chapter 5). The core never sees a snapshot's contents.

A snapshot is the applied state as of one index. It replaces the log up to that index, which allows
compaction, and is sent to followers that need compacted entries (5.3).

The host attaches the data, and may attach a later state than the core asked for, because all
applied entries are committed. The leader retries a failed snapshot when it next hears from the
receiver, which prevents a tight loop.
"""

from dataclasses import dataclass

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.configuration import Configuration


@dataclass(frozen=True, slots=True)
class SnapshotMeta:
    """The last entry that a snapshot covers, and the configuration as of that entry."""

    index: Index
    term: Term
    configuration: Configuration
