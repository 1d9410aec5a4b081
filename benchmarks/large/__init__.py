"""A cluster with many keys: its rates and memory, a node that joins it, restarts and scans."""
