"""The checker of the mixed workload, where all features share the same keys. Start at judge.py."""
