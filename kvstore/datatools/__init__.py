"""Tools that copy data into, out of and between clusters. All are layers on the client.

`files` imports and exports files, `from_redis` imports a running Redis, `mirror` keeps a standby,
and `archive` makes continuous backups. `bulk` has the code that they share.
"""
