"""Runs the same workloads on kvstore and etcd in turn; see docs/operate/benchmarks.md."""
