"""Benchmarks of what metrics, traces and `kvstore top` cost."""
