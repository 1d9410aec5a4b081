"""Commands that import, export, back up and restore."""
