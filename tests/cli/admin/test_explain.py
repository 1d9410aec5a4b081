"""The output of `kvstore explain` for various cluster states."""

import json
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from kvstore import ClusterStatus, GroupStatus, NodeStatus
from kvstore.client.explanation import explain_key
from kvstore.cluster.ids import GroupId, NodeId, ReplicaId
from kvstore.codec.tokens import encode_session_token
from kvstore.local import LocalCluster
from tests.client.background import BackgroundCluster, in_background
from tests.client.fake_cluster import CLUSTER_ID
from tests.conftest import Command, Finished, error_line

NAMES = ("n1", "n2", "n3")


def status(leader: str | None = "n1", down: str = "", **applied: int) -> ClusterStatus:
    """Three nodes and one partition; the leader has applied 9."""
    nodes = tuple(
        NodeStatus(NodeId(name), ReplicaId(number), f"{name}:1", "gone" if name in down else None)
        for number, name in enumerate(NAMES, 1)
    )
    applied_indexes = {NodeId(n): applied.get(n, 9) for n in NAMES if n not in down}
    members = tuple(map(NodeId, NAMES))
    led = None if leader is None else NodeId(leader)
    lag = (
        None
        if leader is None
        else {n: 9 - applied_indexes.get(n, 4) for n in members if n != leader}
    )
    group = GroupStatus(GroupId(1), members, led, 3, 9, 9, lag, applied_indexes)
    return ClusterStatus("c", 1, nodes, group, (group,))


def reads(found: dict[str, Any]) -> dict[str, tuple[tuple[str, ...], bool | None]]:
    return {level: (read["asks"], read["ready"]) for level, read in found["reads"].items()}


def test_the_leader_serves_linearizable_reads_and_any_replica_weaker_ones() -> None:
    assert reads(explain_key(b"k", status(), None, None)) == {
        "linearizable": (("n1",), True),
        "session": (NAMES, True),
        "stale": (NAMES, True),
    }


def test_session_reads_need_a_replica_that_has_applied_the_seen_index() -> None:
    found = explain_key(b"k", status(n2=6, n3=7), 7, None)
    assert reads(found)["session"] == (("n1", "n3"), True)
    assert "index 7 or later; n2 cannot now" in found["reads"]["session"]["why"]
    assert reads(explain_key(b"k", status(n2=6, n3=7), 9, None))["session"] == (("n1",), True)
    nobody = explain_key(b"k", status(), 10, None)
    assert reads(nobody)["session"] == ((), False)
    assert reads(explain_key(b"k", status(n2=0), 0, None))["session"] == (NAMES, True)


def test_without_a_leader_only_weaker_reads_are_served() -> None:
    found = reads(explain_key(b"k", status(leader=None, down="n1"), 9, 5.0))
    assert found == {
        "linearizable": ((), False),
        "session": (("n2", "n3"), True),
        "stale": (("n2", "n3"), None),
    }


def test_a_leader_without_a_quorum_cannot_serve_linearizable_reads() -> None:
    found = explain_key(b"k", status(down="n2 n3"), None, 5.0)
    assert reads(found) == {
        "linearizable": (("n1",), False),
        "session": (("n1",), True),
        "stale": (("n1",), None),
    }
    why = {level: read["why"] for level, read in found["reads"].items()}
    assert "2 of 3 replicas have to confirm that and 1 can" in why["linearizable"]
    assert "last 5 s" in why["stale"]
    assert [(m["role"], m["applied_index"], m["lag"]) for m in found["replicas"]] == [
        ("leader", 9, 0),
        ("down", None, 5),
        ("down", None, 5),
    ]


@pytest.mark.parametrize(
    ("key", "tag"),
    [(b"user/{42}/name", b"42"), (b"{42}", b"42"), (b"plain", None), (b"{}x", None), (b"{x", None)],
)
def test_the_partition_of_a_key_is_that_of_its_hash_tag(key: bytes, tag: bytes | None) -> None:
    cluster = replace(status(), partitions=status().partitions * 7)
    place = explain_key(key, cluster, None, None)
    assert place["tag"] == (None if tag is None else tag.decode())
    assert place["range"]["first"] <= place["hash"] <= place["range"]["last"]
    assert place["hash"] == explain_key(tag or key, cluster, None, None)["hash"]
    assert place["partition"] == int(place["hash"], 16) * 7 >> 64


@pytest.fixture
def fake() -> Iterator[BackgroundCluster]:
    with in_background() as background:
        yield background


@pytest.fixture
def at_fake(command: Command, fake: BackgroundCluster, monkeypatch: pytest.MonkeyPatch) -> Command:
    monkeypatch.setenv("KVSTORE_ENDPOINTS", ",".join(fake.cluster.endpoints))
    return command


def parse_json(finished: Finished) -> Any:
    assert (finished.code, finished.err) == (0, "")
    return json.loads(finished.out)


def test_explain_shows_the_state_that_the_nodes_report(
    at_fake: Command, fake: BackgroundCluster
) -> None:
    (key, *_) = fake.cluster.keys_of(0, 1)
    fake.on_loop(lambda: setattr(fake.cluster.nodes[3], "unapplied", 1))
    at_fake("put", key.decode(), "1")
    revision = fake.cluster.partitions[0].revision
    token = encode_session_token(CLUSTER_ID, {0: revision})
    found = parse_json(at_fake("explain", key.decode(), "--output", "json", "--token", token))
    assert found["key"] == key.decode()
    assert (found["partition"], found["partitions"], found["tag"]) == (0, 4, None)
    assert found["range"] == {"first": "0x" + "0" * 16, "last": "0x3" + "f" * 15}
    assert int(found["hash"], 16) <= int(found["range"]["last"], 16)
    assert (found["leader"], found["term"], found["commit_index"]) == ("n1", 7, revision)
    rows = [(r["node"], r["role"], r["applied_index"], r["lag"]) for r in found["replicas"]]
    assert rows == [
        ("n1", "leader", revision, 0),
        ("n2", "follower", revision, 2),
        ("n3", "follower", revision - 1, 3),
    ]
    assert found["reads"]["linearizable"]["asks"] == ["n1"]
    assert found["reads"]["session"]["asks"] == ["n1", "n2"]
    assert found["reads"]["stale"]["ready"] is True


def test_simple_and_table_output_show_the_same_facts(
    at_fake: Command, fake: BackgroundCluster
) -> None:
    lines = at_fake("explain", "user/{42}/name").out.decode().splitlines()
    assert lines[0].startswith("key user/{42}/name: tag 42, hash 0x")
    assert [line.split()[:2] for line in lines[2:]] == [
        *(["replica", name] for name in NAMES),
        *(["read", f"{level}:"] for level in ("linearizable", "session", "stale")),
    ]
    table = at_fake("explain", "user/{42}/name", "--output", "table").out.decode()
    for word in ("tag 42", *NAMES, "ReadIndex", "linearizable", "session", "stale"):
        assert word in table


def test_invalid_arguments_are_refused(at_fake: Command) -> None:
    for arguments, sentence, code in (
        (("k", "--token", "nonsense"), "token cannot be used", 5),
        (("k", "--token", encode_session_token("other", {0: 1})), "is for cluster other", 5),
        (("k", "--max-staleness", "-1"), "--max-staleness is '-1'; it must be a time", 2),
        (("",), "key has 0 bytes", 5),
    ):
        refused = at_fake("explain", *arguments)
        assert sentence in error_line(refused)
        assert refused.code == code


def test_an_unreachable_cluster_is_exit_code_3(command: Command) -> None:
    finished = command("--endpoints", "127.0.0.1:1", "--timeout", "0.2", "explain", "k")
    error_line(finished)
    assert finished.code == 3


@pytest.mark.process
def test_explain_agrees_with_the_receipt_of_a_read_from_real_nodes(
    at_cluster: Command, cluster: LocalCluster
) -> None:
    at_cluster("put", "explain/key", "1")
    receipt = get_receipt(at_cluster)
    found = parse_json(
        at_cluster("explain", "explain/key", "--output", "json", "--token", receipt["token"])
    )
    assert found["partition"] == receipt["partition"]
    assert found["reads"]["linearizable"] | {"why": ""} == {
        "asks": [receipt["node"]],
        "ready": True,
        "why": "",
    }
    assert found["leader"] == receipt["node"]
    assert found["term"] >= receipt["term"] >= 1
    assert found["leader"] in found["reads"]["session"]["asks"]
    assert {each["role"] for each in found["replicas"]} == {"leader", "follower"}
    (leader,) = (each for each in found["replicas"] if each["role"] == "leader")
    assert leader["applied_index"] >= receipt["index"]
    assert leader["address"] == cluster.addresses[leader["node"]]


def get_receipt(at_cluster: Command) -> Any:
    finished = at_cluster("get", "explain/key", "--receipt", "--output", "json")
    return json.loads(finished.out)["receipt"]
