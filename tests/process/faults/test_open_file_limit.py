"""A real node with more client connections than its open file limit allows."""

import resource
import socket
from contextlib import ExitStack

import pytest

from kvstore import Client
from kvstore.errors import Unavailable
from kvstore.local import LocalCluster
from kvstore.net.http2 import frames
from kvstore.net.http2.frames import Setting

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs prlimit"),
]

FILES = 256
DIRECT = frames.PREFACE + frames.settings([(Setting.DIRECT, 1)])


def test_a_node_at_its_open_file_limit_refuses_new_clients_and_serves_the_others() -> None:
    with LocalCluster(nodes=1, partitions=2) as cluster, Client(cluster.endpoints) as early:
        early.put("key", "value")
        (node,) = cluster.status()
        assert node.pid is not None
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (FILES, FILES))
        host, _, port = cluster.endpoints.split(",")[0].rpartition(":")
        with ExitStack() as crowd:
            for _ in range(FILES):
                visitor = crowd.enter_context(socket.create_connection((host, int(port)), 30))
                visitor.sendall(DIRECT)
            with Client(cluster.endpoints, timeout_s=1) as late, pytest.raises(Unavailable):
                late.get("key")
            for number in range(20):  # 1 MiB each, so the log and the engine rotate their files
                early.put("key", bytes([number]) * (1 << 20))
        with Client(cluster.endpoints) as later:
            assert later.get("key") == bytes([19]) * (1 << 20)
        assert cluster.logs("n1").count("clients are refused") == 1
