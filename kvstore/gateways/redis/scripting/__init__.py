"""Lua scripts (docs/use/redis.md#lua-scripts).

A script runs in a worker process and sends each `redis.call` back to the gateway, which runs it in
the script's transaction. Only `worker` imports the packages of the extra `redis`.

The gateway never replies `BUSY`. A looping script must cost only its own call, so the tests of
Redis that expect it to block other clients fail.
"""
