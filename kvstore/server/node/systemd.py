"""Reports a node's state to systemd, for units with `Type=notify` (see sd_notify(3))."""

import socket
from typing import Final

import structlog

_log: Final = structlog.get_logger("kvstore.node")


class SystemdNotifier:
    """Sends notifications to the service manager. Without an address, it does nothing."""

    def __init__(self, address: str) -> None:
        """`address` is the value of NOTIFY_SOCKET: a path, or @ and an abstract name."""
        self._address = f"\0{address[1:]}" if address.startswith("@") else address

    @property
    def is_enabled(self) -> bool:
        """Whether a service manager listens."""
        return bool(self._address)

    def report(self, waiting_for: str) -> None:
        """Reports why the node has not caught up, or readiness if `waiting_for` is empty."""
        self._send(f"STATUS={waiting_for}" if waiting_for else "READY=1\nSTATUS=caught up")

    def report_stopping(self) -> None:
        """Reports that the node is shutting down."""
        self._send("STOPPING=1\nSTATUS=transferring leadership")

    def _send(self, message: str) -> None:
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.setblocking(False)
                sender.sendto(message.encode(), self._address)
        except OSError as problem:
            _log.warning("systemd cannot be notified", reason=str(problem))
