"""A node: its process, its port, its replicas and their storage."""
