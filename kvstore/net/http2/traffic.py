"""Counts the bytes on all connections of this process, and the packets on one of them."""

import asyncio
import socket
import struct
import sys
from contextlib import suppress
from typing import Final

_TCP_INFO: Final[int] = 11 if sys.platform == "linux" else 0
_COUNTERS: Final = struct.Struct("=100xI52xI")
"""`tcpi_total_retrans` and `tcpi_data_segs_out` in the `struct tcp_info` of Linux 4.6 and later."""


class Traffic:
    """Byte counters that only grow."""

    def __init__(self) -> None:
        self.sent_bytes = 0
        self.received_bytes = 0

    def totals(self) -> tuple[int, int]:
        """Returns the bytes sent and received."""
        return self.sent_bytes, self.received_bytes


TRAFFIC: Final = Traffic()


def count_packets(transport: asyncio.BaseTransport) -> tuple[int, int]:
    """Returns how many packets with data the socket of `transport` has sent, and how many of them
    were retransmissions. Returns zeros if the socket is closed, or the system does not tell."""
    with suppress(OSError, ValueError, struct.error):
        tcp_socket = transport.get_extra_info("socket")
        if tcp_socket is not None and _TCP_INFO:
            info = tcp_socket.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, _COUNTERS.size)
            retransmitted, sent = _COUNTERS.unpack(info)
            return sent, retransmitted
    return 0, 0
