"""A node's data directory: layout, identity and damage marks. Begin with `data_directory.py`."""
