"""Stores Redis collections as counted B+ trees. docs/format-collections.md describes the format."""
