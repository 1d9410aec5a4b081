"""The Redis gateway: a stateless server that speaks the Redis protocol (docs/redis.md).

The package is a layer on the public client, and imports nothing else of kvstore. `core` has what
commands are made of, `table` lists them, and `server` runs them for connections.
"""
