"""What the benchmarks share: client processes, local clusters, measurements and reports."""
