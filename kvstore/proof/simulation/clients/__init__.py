"""The simulated clients, and the journal of their operations.

`client.py` generates the basic load, and `guest.py` runs the chaos workloads.
"""
