"""Locks with fencing tokens, and the queues of their waiters."""
