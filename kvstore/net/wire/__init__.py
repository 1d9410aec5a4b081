"""Converts between generated messages and the values that nodes and clients work with.

`peer` encodes the message batches that nodes exchange, `common` their most frequent Raft
messages, and `map` the cluster map.
"""
