"""Scans, counts and range deletes, merged over all partitions."""
