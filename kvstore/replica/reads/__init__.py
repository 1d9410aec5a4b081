"""Serves linearizable, session and stale reads."""
