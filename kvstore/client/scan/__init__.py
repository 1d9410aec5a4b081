"""Scans, counts and range deletes, merged over all partitions.

Start with `scan`, which merges the pages that `scan_part` fetches from each partition. `ranges`
validates key ranges, and `range_ops` counts and deletes them.
"""
