"""The ordered key-value engine under all partitions of a node: its interface, and RocksDB."""
