"""The judge of the mixed workload, in which all features share the same keys. Start at judge.py."""
