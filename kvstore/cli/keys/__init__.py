"""Commands that read, write and watch keys. Begin with `reads.py` and `writes.py`."""
