"""A node's settings, from flags, environment variables and files. Begin with `settings.py`."""
