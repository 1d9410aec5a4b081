"""The gateway's own limits. docs/reference/limits.md lists them, with what happens beyond each."""

from typing import Final

REQUEST_BYTES_MAX: Final = 64 << 20
"""The size limit of one request, and of all requests between MULTI and EXEC together."""
REQUEST_WORDS_MAX: Final = 1 << 20
LINE_BYTES_MAX: Final = 64 << 10
"""The size limit of an inline command."""
ANONYMOUS_BYTES_MAX: Final = 64 << 10
"""The size limit of a request on a connection that has not logged in yet."""
PIPELINE_BYTES_MAX: Final = 64 << 20
"""The limit on one connection's buffered requests, while its client reads replies."""
UNREAD_PIPELINE_BYTES_MAX: Final = 128 << 20
"""The same limit while the client reads no replies."""
INPUT_BYTES_MAX: Final = 1 << 30
"""The limit on the buffered requests of all connections together."""
STALL_S_MAX: Final = 60.0
"""How long a client may leave its replies unread."""
DEADLOCK_S_MAX: Final = 10.0
"""How long it may do so while the gateway has no room for more of its requests."""
SUBSCRIBER_BYTES_MAX: Final = 32 << 20
"""The limit on the messages that a subscriber has not read yet."""
SUBSCRIPTIONS_MAX: Final = 100_000
"""The most channels and patterns that one connection may subscribe to."""
HELD_SCRIPTS_MAX: Final = 1000
"""The most scripts that one connection keeps from expiring: those that it has used last."""
QUEUED_MAX: Final = 100_000
"""The most commands between MULTI and EXEC, and the most keys that a connection may WATCH."""
CONNECTIONS_MAX_DEFAULT: Final = 10_000
TOKENS_MAX: Final = 256
"""The most distinct login tokens in use. Each token has its own connections to the nodes."""
SHARED_CALLS_MAX: Final = 256
"""The most commands that share one transaction outside of MULTI, apart from small writes."""
PIPELINED_KEYS_MAX: Final = 1024
"""The most keys that the commands of a pipeline name in one transaction.

A pipeline of small writes may have that many commands. A commit costs each partition far more than
a key does, so the fewer commits a pipeline takes, the less the nodes spend on it.
"""
SHARED_BYTES_MAX: Final = 1 << 20
