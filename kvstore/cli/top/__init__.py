"""`kvstore top`, the live view for terminals. Begin with `top.py`."""
