"""The Redis gateway: a stateless server that speaks the Redis protocol (docs/use/redis.md).

The package is a layer on the public client and client/gateway_hooks.py, and imports nothing else of
kvstore. `core` has the building blocks of commands, `table` lists the commands, and `server` runs
them for connections.

Every Redis command is a function that runs in a kvstore transaction. Single commands, MULTI and
scripts share their code and their guarantees, and only effects reach the log. Nodes know nothing of
Redis. The gateway has no rights of its own.
"""
