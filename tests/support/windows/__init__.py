"""Simulates Python on Windows; see sitecustomize.py."""
