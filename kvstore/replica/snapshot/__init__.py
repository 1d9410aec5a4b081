"""Sends, receives and installs the snapshots that bring a replica up to date."""
