"""`systemctl start` returns only when the node has caught up."""

import os
import socket

from kvstore.server.node.systemd import SystemdNotifier


def test_systemd_hears_of_readiness_only_once_the_node_waits_for_nothing():
    name = f"kvstore-notifier-{os.getpid()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        notifier = SystemdNotifier(f"@{name}")
        notifier.report("partition 3 has no leader")
        assert systemd.recv(4096) == b"STATUS=partition 3 has no leader"
        notifier.report("")
        assert b"READY=1" in systemd.recv(4096).splitlines()
