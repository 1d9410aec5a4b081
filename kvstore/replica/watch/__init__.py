"""Serves the history of changes to watchers, and decides how long it is kept."""
