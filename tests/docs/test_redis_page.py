"""The commands of redis.md do what the page shows, on free ports instead of the default ones."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.docs.console import Operator

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not shutil.which("redis-cli"), reason="needs redis-cli"),
]


def adapt(operator: Operator, heading: str, replacements: dict[str, str]) -> None:
    """Replaces texts in the block under `heading`."""
    (block,) = operator.unread[heading]
    for old, new in replacements.items():
        assert old in block
        block = block.replace(old, new)
    operator.unread[heading] = [block]


def test_the_commands_start_gateways_that_serve_the_same_data(tmp_path: Path) -> None:
    node, first, second = free_ports(HOST, 3)
    small = f"--nodes 1 --partitions 2 --data-dir local --base-port {node} --redis-port {first}"
    with closing(Operator("use/redis.md", tmp_path)) as operator:
        ports = {"up --redis": f"up --redis {small}", "redis-cli": f"redis-cli -p {first}"}
        adapt(operator, "The Redis gateway", ports)
        # The page's gateway runs until it is stopped, so it runs in the background here.
        beside = (
            f"{HOST}:{second} & until redis-cli -p {second} ping || ! kill -0 $!; do sleep 0.2;"
            f" done; redis-cli -p {second} get greeting; kill $!; wait $!\nhello"
        )
        addresses = {"10.0.0.1:7001": f"{HOST}:{node}", "127.0.0.1:6379": beside}
        adapt(operator, "Running a gateway", addresses)
        tagged = beside.replace("get greeting", "exists greeting").replace("hello", "0")
        adapt(operator, "Job queues", {"'{jobs}/'": f"'{{jobs}}/' --listen {tagged}"})
        operator.type(f"export KVSTORE_ENDPOINTS={HOST}:{node}")
        try:
            operator.follow("The Redis gateway")
            operator.follow("Running a gateway")
            operator.follow("Job queues")
        finally:
            operator.type("kvstore local down --data-dir local --delete-data")
        assert not operator.unread
