"""The Redis gateway: a stateless server that speaks the Redis protocol (docs/use/redis.md).

The package is a layer on the public client, and imports nothing else of kvstore. `core` has the
building blocks of commands, `table` lists the commands, and `server` runs them for connections.
"""
