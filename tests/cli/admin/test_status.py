"""`kvstore status` on a terminal and in scripts, and `status --check`."""

import asyncio
import json
import sys
from collections.abc import Callable
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from kvstore import AsyncClient
from kvstore.cli.options import Options
from kvstore.client.admin.health import describe_read_only
from kvstore.client.admin.status import ClusterStatus
from kvstore.cluster.errors import REJOINING
from kvstore.cluster.ids import NodeId
from kvstore.codec.read_only import ReadOnlyPrefix
from tests.conftest import Command, Finished
from tests.dashboard.clusters import cluster_of

Status = Callable[..., Finished]
HEALTHY = cluster_of()
OVERLOADED = replace(
    cluster_of(down="n2 n3"),
    meta=replace(HEALTHY.meta, leader=None),
    shape=None,
    slow_nodes=(NodeId("n2"),),
)


def short_of_nodes(nodes: int, *, is_recovered: bool) -> ClusterStatus:
    found = cluster_of(nodes)
    assert found.shape is not None
    shape = replace(found.shape, replication_factor=3)
    return replace(found, shape=shape, is_recovered=is_recovered)


@pytest.fixture
def status(command: Command, monkeypatch: pytest.MonkeyPatch) -> Status:
    """Runs the command on a cluster in the given state."""

    def run(found: ClusterStatus, *arguments: str, terminal: bool = False) -> Finished:
        with monkeypatch.context() as patch:
            patch.setattr(Options, "run", lambda _self, _work: found)
            patch.setattr(type(sys.stdout), "isatty", lambda _self: terminal)
            patch.setenv("COLUMNS", "80")
            patch.setenv("TERM", "dumb")
            return command("status", *arguments)

    return run


def test_a_terminal_gets_a_health_summary_and_a_line_for_each_node(status: Status) -> None:
    finished = status(cluster_of(down="n2"), terminal=True)
    lines = [" ".join(line.split()) for line in finished.out.decode().splitlines()]
    assert finished.code == 0
    assert lines[0].startswith("n2 is down; nothing was lost")
    assert "n1 10.0.0.1:7001 up - 3088 MiB 80 GiB 221 h" in lines
    assert "n2 10.0.0.2:7001 down - - - -" in lines
    assert "note: node n2 did not answer: cannot connect" in lines
    assert not any(line.startswith("partition") for line in lines)


@pytest.mark.parametrize(
    ("machines", "replicas", "is_noted"),
    [
        ("a a b c", 3, True),
        ("a b c a b c", 3, False),
        ("a a b b", 3, False),  # two machines allow nothing better
        ("a a b c", 1, False),
        ("a a b c d", 5, False),
        ("- - a b c", 3, False),  # some nodes do not know their machine
    ],
)
def test_a_machine_with_a_majority_of_a_partition_gets_a_note_that_passes_the_check(
    status: Status, machines: str, replicas: int, is_noted: bool
) -> None:
    about = {f"n{n}": {"machine": each.strip("-")} for n, each in enumerate(machines.split(), 1)}
    finished = status(cluster_of(len(about), replicas=replicas, about=about), "--check")
    text = finished.out.decode()
    assert finished.code == 0
    assert ("share a machine" in text) is is_noted
    assert ("note: n1 and n2 share a machine, whose failure would stop 8 of 16" in text) is is_noted


@pytest.mark.parametrize(
    ("reason", "end"),
    [
        ("a standby", "To allow writes again: kvstore promote"),
        ("a switchover has moved the keys", "let the two diverge: kvstore promote --force"),
        ("give up with kvstore promote --force", "read-only: give up with kvstore promote --force"),
    ],
)
def test_the_command_that_lifts_a_prefix_fits_its_reason(reason: str, end: str) -> None:
    assert describe_read_only(ReadOnlyPrefix(b"", b".kvstore-mirror", reason)).endswith(end)


@pytest.mark.parametrize("terminal", [False, True])
def test_read_only_prefixes_are_listed_with_the_command_that_lifts_them(
    status: Status, terminal: bool
) -> None:
    prefixes = ReadOnlyPrefix(b"", b"", "moved."), ReadOnlyPrefix(b"my app/", b"me", "restoring")
    found = replace(HEALTHY, read_only=prefixes)
    text = " ".join(status(found, terminal=terminal).out.decode().split())
    assert "keys are read-only: moved. To allow writes again: kvstore promote --force " in text
    assert (
        "keys with prefix my app/ are read-only: restoring. To allow writes again:"
        " kvstore promote --force --prefix 'my app/'"
    ) in text
    assert json.loads(status(found, "--output", "json").out)["read_only"] == [
        {"prefix": "", "owner": "", "reason": "moved."},
        {"prefix": "my app/", "owner": "me", "reason": "restoring"},
    ]
    assert status(found, "--check").code == 0


def test_the_first_line_tells_a_dead_node_from_an_outage(status: Status) -> None:
    degraded = cluster_of(partitions=1, down="n2")
    outage = replace(degraded, partitions=(replace(degraded.partitions[0], leader=None),))
    ends = [status(each).out.splitlines()[0].partition(b": ")[2] for each in (degraded, outage)]
    assert ends == [b"not all nodes answer, but all partitions serve", b"not all partitions serve"]


def test_scripts_get_a_line_for_each_node_and_partition(status: Status) -> None:
    found = cluster_of(partitions=1, down="n2")
    piped = status(found).out
    first, *lines = piped.decode().splitlines()
    assert first.startswith("cluster a-cluster, map epoch 1, level 1: not all nodes answer")
    kinds = [line.split()[0] for line in lines]
    assert kinds == [*["node"] * 3, "survival:", "security:", "note:", *["partition"] * 2]
    assert status(found, "--check").out == piped
    assert status(found, "--output", "simple", terminal=True).out.split() == piped.split()


@pytest.mark.parametrize(
    ("found", "reason"),
    [
        (cluster_of(down="n2"), "n2 is down"),
        (cluster_of(down="n2 n3"), "no partition can be used"),
        (cluster_of(leaderless=1), "1 partition chooses a new leader"),
        (replace(HEALTHY, meta=replace(HEALTHY.meta, leader=None)), "the meta group has no leader"),
        (cluster_of(about={"n3": {"short_of_space": True}}), "The disk of n3 is full"),
        (cluster_of(about={"n3": {"warnings": ("a certificate expires",)}}), "n3: a certificate"),
        (cluster_of(about={"n1": {"rebuilds": 1}}), "n1 has replaced damaged data"),
        (cluster_of(about={"n2": {"problem": REJOINING}}), "n2 waits to rejoin"),
        (OVERLOADED, "n2 and n3 did not respond in time"),
        (short_of_nodes(1, is_recovered=True), "16 partitions have fewer than 3 replicas"),
    ],
)
def test_check_fails_and_says_what_is_wrong(
    status: Status, found: ClusterStatus, reason: str
) -> None:
    finished = status(found, "--check", "--output", "json")
    assert finished.code == 1
    assert reason in finished.err
    assert json.loads(finished.out)["cluster_id"] == "a-cluster"
    assert status(found).code == 0


@pytest.mark.parametrize(
    "found",
    [HEALTHY, short_of_nodes(3, is_recovered=True), short_of_nodes(1, is_recovered=False)],
    ids=["well", "refilled after a recovery", "founded by one node"],
)
def test_check_passes_silently_for_a_healthy_cluster(status: Status, found: ClusterStatus) -> None:
    finished = status(found, "--check")
    assert (finished.code, finished.err) == (0, "")


def test_nodes_waits_for_a_slow_leader(command: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AsyncClient, "status", AsyncMock(side_effect=[OVERLOADED, HEALTHY]))
    finished = command("nodes", "--timeout", "60")
    assert (finished.code, finished.err) == (0, "")


@pytest.mark.parametrize(
    ("found", "advice"),
    [(OVERLOADED, "a longer --timeout"), (replace(OVERLOADED, slow_nodes=()), "kvstore recover")],
)
def test_nodes_advises_a_recovery_only_if_a_majority_is_lost(
    command: Command, monkeypatch: pytest.MonkeyPatch, found: ClusterStatus, advice: str
) -> None:
    monkeypatch.setattr(AsyncClient, "status", AsyncMock(return_value=found))
    finished = command("nodes", "--timeout", "1ms")
    assert finished.code == 3
    assert advice in finished.err
    assert ("recover" in finished.err) == found.lacks_majority


def test_every_output_says_what_the_cluster_survives(status: Status) -> None:
    zones = {f"n{number}": {"zone": zone} for number, zone in enumerate("aabcc", 1)}
    found = replace(cluster_of(5, about=zones), partitions=cluster_of(4, 4).partitions)
    line = "survives the loss of any one node, but not of zone a (2 partitions)"
    for terminal in (True, False):
        finished = status(found, "--check", terminal=terminal)
        assert (finished.code, line in " ".join(finished.out.decode().split())) == (0, True)
    assert json.loads(status(found, "--output", "json").out)["survival"] == {
        "summary": line,
        "unavailable": [],
        "critical_nodes": {},
        "critical_zones": {"a": [0, 3]},
    }


SYNC_DISKS = "kvstore.client.admin.stopping.StopCheck._sync_disks"


def test_ok_to_stop_exits_with_1_and_names_what_would_stop(command, monkeypatch) -> None:
    found = cluster_of(partitions=1)
    lagging = replace(found.partitions[0], applied={"n1": 9, "n2": 9, "n3": 2})
    found = replace(found, partitions=(lagging,))
    monkeypatch.setattr(AsyncClient, "status", AsyncMock(return_value=found))
    monkeypatch.setattr("kvstore.client.admin.stopping.INTERVAL_S", 0)
    monkeypatch.setattr(Options, "run", lambda _self, work: asyncio.run(work(AsyncClient)))
    monkeypatch.setattr(SYNC_DISKS, AsyncMock(return_value={"n1", "n2", "n3"}))
    answer = command("node", "ok-to-stop", "n3").out.decode()
    assert answer == f"ok to stop n3 at {found.nodes[2].address}\n"
    refused = command("node", "ok-to-stop", "n1", "--output", "json")
    assert (refused.code, json.loads(refused.out)) == (
        1,
        {"ok": False, "nodes": ["n1"], "would_stop": [0], "reasons": ["n3 has not caught up"]},
    )
    assert command("node", "ok-to-stop", "n9").code == 5
    assert command("node", "ok-to-stop").code == 2


def test_ok_to_stop_takes_zones_instead_of_nodes(command, monkeypatch) -> None:
    found = cluster_of(about={"n1": {"zone": "a"}, "n2": {"zone": "a"}, "n3": {"zone": "b"}})
    found = replace(found, meta=replace(found.meta, lag={}), partitions=())
    monkeypatch.setattr(AsyncClient, "status", AsyncMock(return_value=found))
    monkeypatch.setattr("kvstore.client.admin.stopping.INTERVAL_S", 0)
    monkeypatch.setattr(Options, "run", lambda _self, work: asyncio.run(work(AsyncClient)))
    monkeypatch.setattr(SYNC_DISKS, AsyncMock(return_value={"n1", "n2", "n3"}))
    assert [command("node", "ok-to-stop", "--zone", zone).code for zone in "abc"] == [1, 0, 5]


def test_tables_show_the_leader_of_the_meta_group_apart(status: Status) -> None:
    found = cluster_of(about={"n1": {"leads": 7}})
    assert b"6+meta" in status(found, terminal=True).out
    assert b"6+meta" in status(found, "--output", "table").out
    assert b"leads=7" in status(found).out


def test_nodes_prints_what_a_node_waits_for_as_a_sentence(command, monkeypatch) -> None:
    nodes = dict(HEALTHY.shape.nodes)
    nodes["n2"] = replace(nodes["n2"], waiting="it is unreachable; start it")
    found = replace(HEALTHY, shape=replace(HEALTHY.shape, nodes=nodes))
    monkeypatch.setattr(AsyncClient, "status", AsyncMock(return_value=found))
    finished = command("nodes")
    rows = finished.out.decode().splitlines()
    assert [row.rpartition(" waits_for=")[2] for row in rows] == ["-", "see-note", "-"]
    assert finished.err == "kvstore: note: node n2: it is unreachable; start it\n"


def troubled(host: str) -> ClusterStatus:
    """Returns a cluster with a node that is down, long advice, and addresses that end in `host`."""
    found = cluster_of(down="n2")
    shapes = dict(found.shape.nodes)
    shapes["n2"] = replace(shapes["n2"], waiting="it is unreachable, and " + "so on " * 30)
    return replace(
        found,
        nodes=tuple(replace(each, address=f"{each.node_id}.{host}:7001") for each in found.nodes),
        shape=replace(found.shape, nodes=shapes),
        read_only=(ReadOnlyPrefix(b"my app/", b"me", "a restore is replacing these keys"),),
    )


@pytest.fixture
def on_terminal(command: Command, monkeypatch: pytest.MonkeyPatch) -> Callable[..., list[str]]:
    """Runs a command in 80 columns, on a cluster in the given state, and returns all its lines."""

    def run(found: ClusterStatus, line: str) -> list[str]:
        with monkeypatch.context() as patch:
            patch.setattr(Options, "run", lambda _self, _work: found)
            patch.setattr(type(sys.stdout), "isatty", lambda _self: True)
            patch.setenv("COLUMNS", "80")
            patch.setenv("TERM", "dumb")
            finished = command(*line.split())
        return (finished.out.decode() + finished.err).splitlines()

    return run


@pytest.mark.parametrize("host", ["local", "kvstore.production.svc.cluster.local"])
@pytest.mark.parametrize("output", ["", "--output=table", "--output=simple"])
@pytest.mark.parametrize("name", ["status --check", "nodes", "rebalance status"])
def test_a_terminal_of_80_columns_gets_whole_words_and_one_name_for_a_state(
    on_terminal, name, output, host
):
    lines = on_terminal(troubled(host), f"{name} {output}")
    text = " ".join(" ".join(lines).split())
    assert max(map(len, lines)) <= 80
    assert "n2 is unreachable, and " + "so on " * 29 in text
    assert not {"silent", "active", "waits_for=see-note"} & set(text.split())
    assert name == "rebalance status" or "down" in text.split()
    if name.startswith("status"):
        assert "n2 is down; nothing was lost" in text
        assert all(f"n{number}.{host}:7001" in text for number in (1, 2, 3))
        assert any(line.endswith("kvstore promote --force --prefix 'my app/'") for line in lines)


def test_the_full_table_keeps_all_its_columns_on_a_terminal_and_is_one_in_a_pipe(
    on_terminal, status
):
    headers = [each for each in on_terminal(HEALTHY, "status --output=table") if " node " in each]
    piped = status(HEALTHY, "--output=table").out.decode().splitlines()
    assert len(headers) > 1
    assert "address" in piped[2]
    assert "auth" in piped[2]
    assert all(
        name in " ".join(headers) for name in ("free MiB", "mismatches", "last scrub", "auth")
    )
