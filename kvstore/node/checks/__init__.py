"""Checks that keep copied data and wrong settings from splitting a cluster."""
