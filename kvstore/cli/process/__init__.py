"""Commands that run nodes (`serve.py`, `local.py`) and inspect their data (`inspect.py`)."""
