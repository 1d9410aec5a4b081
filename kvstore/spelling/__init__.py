"""Parses addresses, sizes and lists (`values.py`), and suggests fixes for typos (`misspelt.py`)."""
