"""Streams between nodes, which carry the Raft messages of all groups."""
