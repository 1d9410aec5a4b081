"""The tools that test the store: simulation, chaos, the history checker, reports and benchmarks.

Nothing that runs in a node or a client imports this package. Begin with `simulation/run.py` and
`judge/judge.py`.
"""
