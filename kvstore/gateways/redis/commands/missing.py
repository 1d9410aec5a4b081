"""The Redis commands that the gateway lacks. Calling one gives an error that names its topic."""

from typing import Final

TOPICS: Final = {
    "Redis replication": "FAILOVER, PSYNC, REPLCONF, REPLICAOF, SLAVEOF, SYNC",
    "Redis Cluster": "ASKING, CLUSTER, MIGRATE",
    "the Lua debugger": "SCRIPT DEBUG",
    "modules": "MODULE",
    "functions": "FCALL, FCALL_RO, FUNCTION",
    "RDB and AOF files": "BGREWRITEAOF, BGSAVE, DUMP, LASTSAVE, RESTORE, SAVE",
    "Redis ACLs": "ACL",
    "swapping databases": "SWAPDB",
    "controlling the server": "CLIENT PAUSE, CLIENT UNPAUSE, CONFIG REWRITE, SHUTDOWN",
    "inspecting Redis internals": "DEBUG, LATENCY, LOLWUT, MEMORY, MONITOR, OBJECT, PFDEBUG, "
    "PFSELFTEST",
}

UNSUPPORTED: Final = {name: topic for topic, names in TOPICS.items() for name in names.split(", ")}
