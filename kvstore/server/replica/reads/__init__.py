"""Serves linearizable, session and stale reads.

Begin with leadership_checks.py and read_server.py for linearizable reads, with
merged_scans.py for listings from one node, and with follower_reads.py for session and stale reads.
"""
