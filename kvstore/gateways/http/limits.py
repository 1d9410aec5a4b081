"""The limits of the HTTP gateway. docs/reference/limits.md lists them."""

from typing import Final

CONNECTIONS_MAX_DEFAULT: Final = 1024
HEAD_BYTES_MAX: Final = 32 << 10
"""Enough for the longest prefix, percent-encoded, and its cursor."""
HEADERS_MAX: Final = 100
TRANSACTION_BYTES_MAX: Final = 2 << 20
TRANSACTION_ITEMS_MAX: Final = 500
PAGE_KEYS_DEFAULT: Final = 100
PAGE_KEYS_MAX: Final = 1000
PAGE_BYTES_MAX: Final = 1 << 20
TOKENS_MAX: Final = 128
UNSENT_CHANGES_BYTES_MAX: Final = 48 << 20

# Work in progress. Further requests wait for their turn.
SMALL_BYTES: Final = 16 << 10
"""Bodies up to this size never wait for memory."""
MEDIUM_BYTES: Final = 128 << 10
MEDIUM_BODIES_BYTES_MAX: Final = 8 << 20
LARGE_BODIES_BYTES_MAX: Final = 32 << 20
SET_ASIDE_BYTES_MAX: Final = 32 << 20
"""The unsent data of slow readers that have made way for waiting requests."""
FILES_BYTES_MAX: Final = 256 << 20
"""The temporary files of slow downloads for which there is no room to be set aside."""
WAITING_UPLOADS_MAX: Final = 256
"""Each waiting upload holds the part of its body that arrived with its headers."""
READS_MAX: Final = 32
SCANS_MAX: Final = 3
LOADS_MAX: Final = 24
"""How many watches may be sending their present keys, unless these are small or large."""
LARGE_LOADS_MAX: Final = 2
LARGE_LOAD_BYTES: Final = 1 << 20
LARGE_LOAD_KEYS: Final = 2000
LOGINS_MAX: Final = 32

OUTAGE_S: Final = 8.0
"""The cluster counts as unreachable after this long without a read. A failover takes less."""

# How long the gateway waits for a client.
SENDER_TIMEOUT_S: Final = 10.0
"""For the headers of a request, and for each `SMALL_BYTES` of its body."""
READER_TIMEOUT_S: Final = 30.0
"""For each `PIECE_BYTES` of a response."""
PIECE_BYTES: Final = 64 << 10
IDLE_TIMEOUT_S: Final = 75
"""Longer than the 60 s for which common proxies reuse an idle connection."""
CONTENDED_TIMEOUT_S: Final = 2.0
"""For a silent client while requests lack connections or memory, or the gateway stops.

A reader then only makes way: TCP hides the progress of a slow reader for seconds at a time.
"""
