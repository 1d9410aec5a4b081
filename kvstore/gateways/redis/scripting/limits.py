"""The limits of scripts. docs/reference/limits.md lists them, with what happens beyond each."""

from typing import Final

CPU_S_MAX: Final = 2.0
"""The limit on a worker's CPU time for one run of a script."""
CPU_S_PER_CALL: Final = 0.0005
"""What each command adds to that limit, since passing it to the gateway takes CPU time too."""
ELAPSED_S_MAX: Final = 60.0
"""The time limit for one run of a script, including its commands."""
WAIT_S_MAX: Final = 20.0
"""How long a script waits for a worker."""
LUA_BYTES_MAX: Final = 64 << 20
PROCESS_BYTES_MAX: Final = 512 << 20
"""The limit on a worker's address space. It bounds libraries that allocate outside of Lua."""
WRITTEN_BYTES_MAX: Final = 256 << 20
"""The limit on the gateway's memory for one script's values and messages."""
REPLY_DEPTH_MAX: Final = 100
LOG_LINES_MAX: Final = 100
LOG_LINE_BYTES_MAX: Final = 1024
WORKERS_MAX: Final = 16
WORKERS_PER_USER_MAX: Final = 12
CACHED_BYTES_MAX: Final = 32 << 20
"""The limit on script source that a gateway caches in memory."""
