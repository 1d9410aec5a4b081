"""Simulates Python on macOS; see sitecustomize.py."""
