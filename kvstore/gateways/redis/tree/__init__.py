"""Stores Redis collections as counted B+ trees (docs/internals/format-collections.md)."""
