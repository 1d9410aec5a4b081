"""The mixed workload: all features on the same few keys. Start at workload.py."""

from kvstore.proof.workloads.mixed.workload import MixedWorkload

__all__ = ["MixedWorkload"]
