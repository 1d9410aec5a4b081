"""The ordered key-value engine under all partitions of a node: its interface, and RocksDB.

Begin with engine.py for the interface and keys.py for the key layout, then rocks_engine.py.
"""
