"""`du`, `hot --callers` and `top` against three real nodes, with each kind of caller."""

import json
import socket
import urllib.request
from urllib.parse import urlsplit

import grpc
import pytest

from kvstore import Client
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from tests.cli.from_redis.servers import Server

pytestmark = pytest.mark.process

HOSTILE = "\x1b[2J\u202e<b>[red]\nx"


def test_du_sorts_by_size_in_each_format(at_cluster, cluster):
    with Client(cluster.endpoints, timeout_s=30) as kv:
        kv.put_many({"du/a b/1": bytes(3000), "du/a b/2": "", "du/loose": "x"})
        kv.put("du/c/1", bytes(994), ttl=3600)
    assert at_cluster("du", "--prefix", "du/", "--limit", "2").out.decode().splitlines() == [
        r"prefix du/a\x20b/ bytes=3016 keys=2 without_ttl=2",
        "prefix du/c/ bytes=1000 keys=1 without_ttl=0",
        "total bytes=4025 keys=4 without_ttl=3",
        r"key du/a\x20b/1 bytes=3008",
        "key du/c/1 bytes=1000",
    ]
    found = json.loads(at_cluster("du", "--prefix", "du/", "--output", "json").out)
    assert found["children"][-1] == {"prefix": "du/", "keys": 1, "bytes": 9, "keys_without_ttl": 1}
    table = at_cluster("du", "--prefix", "du/", "--output", "table").out.decode()
    assert [each.count("█") for each in table.splitlines() if "█" in each] == [15, 5]
    assert "2.9 KiB" in table


def test_every_kind_of_caller_appears_and_the_pages_of_collections_are_one_row(at_cluster, cluster):
    with Client(cluster.endpoints, timeout_s=30, name="billing") as kv:
        kv.put("key", "value")
    with Server(urlsplit(cluster.start_redis(timeout_s=60)).port) as gateway:
        for name in ("user:1", "user:2"):
            gateway.db().hset(name, mapping={number: bytes(100) for number in range(300)})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
        f"{cluster.start_http(timeout_s=60)}/v1/kv/key"
    ) as response:
        assert response.read() == b"value"
    address = cluster.endpoints.split(",")[0]
    with grpc.insecure_channel(address, [("grpc.primary_user_agent", "shop/1")]) as channel:
        channel.unary_unary("/kvstore.v1.KV/Get")(pb.GetRequest(key=b"key").SerializeToString())
    lines = at_cluster("du", "--prefix", "redis/0/", "--separator", ":").out.decode().splitlines()
    assert [each.split()[1] for each in lines if each.startswith("prefix")] == [
        "redis/0/(large-collections)",
        "redis/0/user:",
    ]

    listed = at_cluster("hot", "--callers", "--limit", "64", "--output", "json")
    assert {each["address"] for each in json.loads(listed.out)["callers"]} == {"127.0.0.1"}
    hosts = {e["program"].split(" grpc-")[0]: e["host"] for e in json.loads(listed.out)["callers"]}
    ours = dict.fromkeys(("billing", "kvstore redis", "kvstore http", "kvstore du"))
    assert hosts.items() >= (dict.fromkeys(ours, socket.gethostname()) | {"shop/1": ""}).items()


@pytest.mark.parametrize(
    "line", ["hot --callers", "hot --callers --output table", "top --once --interval 100ms"]
)
def test_a_name_is_only_text_and_is_in_no_metric_or_log(at_cluster, cluster, line):
    with Client(cluster.endpoints, timeout_s=30, name=HOSTILE) as kv:
        kv.put_many({f"flood/{number}": bytes(1000) for number in range(5000)})
        metrics = repr(kv.node_metrics())
    shown = at_cluster(*line.split()).out.decode()
    assert "<b>[red]" in shown
    assert not {"\x1b", "\u202e"} & {*shown}
    assert "[red]" not in metrics + cluster.logs("n1")
