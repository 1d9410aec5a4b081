"""A node's data directory: layout, identity and the DAMAGED file.

Begin with `data_directory.py`.
"""
