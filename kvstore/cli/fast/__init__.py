"""The fast path for short commands, which does not load the client. Begin with `run.py`."""
