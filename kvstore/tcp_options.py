"""Uses options of TCP that not every system has.

The numbers are those of Linux. A Python that was built with old C headers, such as conda's, does
not name these options, although the kernel has them.
"""

import asyncio
import socket
import sys
from contextlib import suppress
from typing import Final

_NOTSENT_LOWAT: Final[int] = (
    25 if sys.platform == "linux" else getattr(socket, "TCP_NOTSENT_LOWAT", 0)
)
_THIN_LINEAR_TIMEOUTS: Final[int] = 16 if sys.platform == "linux" else 0
_INFO: Final[int] = 11 if sys.platform == "linux" else 0
_NOTSENT_BYTES: Final = slice(144, 148)
"""The field `tcpi_notsent_bytes` in the value of `_INFO`."""


def limit_socket_queue(transport: asyncio.BaseTransport, size: int) -> None:
    """Limits the unsent bytes in the socket of `transport` to about `size`, if the system can."""
    _set_option(transport, _NOTSENT_LOWAT, size)


def resend_without_backoff(transport: asyncio.BaseTransport) -> None:
    """Makes TCP resend a lost packet six times before it backs off, if the system can.

    This applies only while few packets are in flight, as with heartbeats.
    """
    _set_option(transport, _THIN_LINEAR_TIMEOUTS, 1)


def has_sent_all(transport: asyncio.WriteTransport) -> bool:
    """Returns whether all bytes that were written to `transport` have left its socket. Returns
    False if the system cannot tell."""
    with suppress(OSError):
        tcp_socket = transport.get_extra_info("socket")
        if tcp_socket is not None and _INFO and not transport.get_write_buffer_size():
            info: bytes = tcp_socket.getsockopt(socket.IPPROTO_TCP, _INFO, _NOTSENT_BYTES.stop)
            return info[_NOTSENT_BYTES] == bytes(4)
    return False


def _set_option(transport: asyncio.BaseTransport, option: int, value: int) -> None:
    """Sets an option of the socket, unless `option` is 0 because the system lacks it."""
    with suppress(OSError):
        tcp_socket = transport.get_extra_info("socket")
        if tcp_socket is not None and option:
            tcp_socket.setsockopt(socket.IPPROTO_TCP, option, value)
