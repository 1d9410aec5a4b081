"""Chaos testing: a recorded workload and faults on a real cluster, followed by a verdict.

A run loads a cluster, injects the faults that its seed chooses, heals the cluster and reads
everything back. It leaves a folder from which the history checker (judge) decides whether the
cluster kept its promises (docs/operate/chaos.md). Begin with `run.py`; `target.py` defines what can
be done to a cluster.
"""

from enum import Enum, unique


@unique
class NetworkKind(Enum):
    """How network faults are injected between local nodes. The values are those of `--network`."""

    PROXY = "proxy"
    NAMESPACES = "namespaces"
