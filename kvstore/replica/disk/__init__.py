"""Keeps a slow disk from holding up the event loop.

Threads read keys ahead, and reads of ranges take turns within a budget of time.
"""
