"""A node: its settings, its data directory, and the wiring and life cycle of its parts.

Begin with `process.py`, which runs a node as a process, then read `node.py`.
"""
