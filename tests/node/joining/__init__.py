"""Nodes under Kubernetes, Compose and systemd."""
