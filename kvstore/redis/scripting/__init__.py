"""Lua scripts (docs/use/redis.md#lua-scripts).

A script runs in a worker process and sends each `redis.call` back to the gateway, which runs it in
the script's transaction. Only `worker` imports the packages of the extra `redis`.
"""
