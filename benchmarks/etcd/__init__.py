"""Runs the same workloads on kvstore and etcd in turn; see benchmarks/README.md."""
