"""A node's metrics, served to Prometheus, operators and dashboards. Begin with `catalogue.py`."""
