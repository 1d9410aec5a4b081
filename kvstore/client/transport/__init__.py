"""Connections to nodes: channels, fallback routes, refreshing the map, and when to retry.

Begin with `connection`, which reaches a node through a direct `channel` or a `fallback` route.
`retry` classifies failed calls, `map_refresh` fetches the cluster map, and `fork` handles forks.
"""
