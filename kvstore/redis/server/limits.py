"""The gateway's own limits. docs/redis.md lists them, with what happens beyond each."""

from __future__ import annotations

from typing import Final

REQUEST_BYTES_MAX: Final = 64 << 20
"""Also for all requests between MULTI and EXEC."""
REQUEST_WORDS_MAX: Final = 1 << 20
LINE_BYTES_MAX: Final = 64 << 10
"""An inline command."""
ANONYMOUS_BYTES_MAX: Final = 64 << 10
"""A request of a connection that has yet to log in."""
PIPELINE_BYTES_MAX: Final = 64 << 20
"""The requests that a connection has sent ahead. Beyond it, the gateway stops reading."""
INPUT_BYTES_MAX: Final = 1 << 30
"""The requests that all connections together have sent ahead."""
STALL_S_MAX: Final = 60.0
"""How long a client may leave its replies unread."""
SUBSCRIBER_BYTES_MAX: Final = 32 << 20
"""The messages that a subscriber has not read."""
SUBSCRIPTIONS_MAX: Final = 100_000
"""The channels and patterns of a connection."""
QUEUED_MAX: Final = 100_000
"""The commands between MULTI and EXEC, and the keys that a connection watches."""
CONNECTIONS_MAX_DEFAULT: Final = 10_000
TOKENS_MAX: Final = 256
"""The different tokens in use. Each has its own connections to the nodes."""
LONG_TIMEOUT_S: Final = 60.0
"""The timeout of a command that changes much of a large collection."""
SHARED_CALLS_MAX: Final = 256
"""The commands that share a transaction without having asked for one."""
SHARED_BYTES_MAX: Final = 1 << 20
