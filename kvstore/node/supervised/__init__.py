"""What a node needs to run unattended under Kubernetes, Compose or systemd.

`auto_join.py` lets every node start with the same command, `discovery.py` finds the cluster for it,
and `systemd.py` reports readiness.
"""
