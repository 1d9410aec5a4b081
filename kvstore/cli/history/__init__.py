"""The commands that read what keys held before: `history`, `get --at` and `undo`."""
