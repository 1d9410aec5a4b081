"""The commands on hashes, lists, sets, sorted sets and streams.

Redis collections are counted B+ trees whose root is the key's value
(docs/internals/format-collections.md). A small collection is one record, TTLs and `WATCH` need
nothing extra, and a queue never scans over tombstones, as it would with one record per member. The
price is that all writers of one collection conflict; the gateway lets them share a transaction.

A change to a collection that is too large for one commit is written ahead. Otherwise `COPY`,
`SUNIONSTORE` or `LTRIM` of a large collection would exceed the limits of a transaction.
"""
