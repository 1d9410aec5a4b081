"""Formats of messages between nodes that are not Raft's: heartbeats, scrubs, snapshots."""
