"""Deterministic simulation: whole clusters in one process, in virtual time, from one seed.

Begin with `run.py`, which runs one seed. `runtime/` simulates time, disks and the network,
`faults/` injects faults, `clients/` generates load, and `checkers/` checks invariants.
"""
