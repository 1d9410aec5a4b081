"""Formats of the change stream: events, their selection, and the limits of the history."""
