"""Scrubs: replicas compare hashes of their states to find silent corruption.

Begin with scrubber.py, which runs on every member. comparisons.py is the leader's part.
"""
