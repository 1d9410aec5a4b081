"""Reproducible benchmarks; see docs/operate/benchmarks.md."""
