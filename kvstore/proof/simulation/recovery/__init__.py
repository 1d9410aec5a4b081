"""The profile `recovery`: a cluster loses a majority or is rolled back, and is then recovered.

A recovery breaks Raft's invariants on purpose, so the checkers of the other profiles do not apply.
`driver.py` runs the cluster and the command, `ledger.py` writes keys and checks them, and `run.py`
draws the scenario of a seed.
"""
