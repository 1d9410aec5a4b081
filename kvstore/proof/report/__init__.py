"""The report of a chaos run: the faults, what the clients saw, and the verdict.

It reads the directory that a run leaves (docs/reference/format-chaos-run.md), and knows nothing
about clusters. Begin with `report.py`.
"""
