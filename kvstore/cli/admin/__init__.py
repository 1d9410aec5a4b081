"""Commands for operators of a running cluster. `cluster.py`, with `status`, is a typical one."""
