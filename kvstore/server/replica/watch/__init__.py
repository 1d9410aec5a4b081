"""Serves the history of changes to watchers, and decides how long it is kept.

Begin with feeds.py, which serves the calls, and history.py, which manages retention.
"""
