"""Connections to nodes: channels, fallback routes, refreshing the map, and when to retry."""
