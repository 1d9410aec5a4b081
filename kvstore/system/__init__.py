"""Interfaces to clock, files, threads and network, their real versions, and metric primitives.

Begin with `environment.py` for the interfaces; `real.py` implements them.
"""
