"""Counts the subscribers of all gateways, as PUBLISH and PUBSUB must.

Each login stores its counts beside a lease (`own`). PUBSUB reads them (`stored`), and PUBLISH uses
a copy that a watch keeps current (`followed`). The gateways that survive remove the counts of one
that has died (`leases`). docs/internals/format-collections.md describes the keys.
"""
