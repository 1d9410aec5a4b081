"""The process that runs Lua scripts. It has no kvstore client, only two pipes to the gateway."""
