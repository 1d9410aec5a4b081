"""The simulation profile `recovery`: a cluster is recovered after a lost majority or a rollback.

A recovery breaks Raft's invariants on purpose, so the checkers of the other profiles do not
apply. `driver.py` runs the cluster and the recovery command. `ledger.py` writes keys and checks
which of them survive. `returns.py` brings the lost machines back. `run.py` generates a random
scenario from a seed.
"""
