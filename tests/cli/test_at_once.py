"""Short commands do the same as the usual way, which all others take."""

from __future__ import annotations

import io
import json
import sys
from typing import Any

import pytest

from kvstore.cli import at_once, words
from kvstore.cli.at_once import run_at_once
from kvstore.client import short_call
from kvstore.client.short_call import NotDone
from kvstore.codec import change, command, limits, record
from kvstore.local import LocalCluster
from kvstore.net.http2.blocking import BlockingConnection
from tests.conftest import Command

process = pytest.mark.process


@process
@pytest.mark.parametrize("output", ["simple", "json"])
def test_both_ways_print_the_same(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch, output: str
) -> None:
    def finished(key: str) -> list[tuple[int, bytes, str]]:
        commands = ["put", key, "é\udcff"], ["get", key], ["delete", key], ["get", key]
        done = [at_cluster(*each, "--output", output) for each in commands]
        return [(each.code, each.out, each.err) for each in done]

    with monkeypatch.context() as patch:
        patch.setattr(words, "run", None)  # nobody may call it
        short = finished("{at-once}/a")
    monkeypatch.setenv("KVSTORE_TIMEOUT", "20.0")
    usual = finished("{at-once}/a")
    assert [code for code, _, _ in usual] == [0, 0, 0, 1]
    assert without_revisions(short) == without_revisions(usual)


def give_input(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))


def without_revisions(done: list[tuple[int, bytes, str]]) -> list[Any]:
    """Writes of the same keys have different ones."""
    found: list[Any] = []
    for code, out, err in done:
        if out.startswith(b"{"):
            fields = json.loads(out)
            found.append((code, {k: v for k, v in fields.items() if "revision" not in k}, err))
        else:
            found.append((code, out.strip().isdigit() or out, err))
    return found


@process
@pytest.mark.parametrize(("ttl", "seconds"), [("90", 90), ("15m", 900), ("7d", 604_800)])
def test_a_put_takes_a_lifetime_and_standard_input(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch, ttl: str, seconds: int
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(words, "run", None)  # nobody may call it
        give_input(monkeypatch, b"\0\xff\n")
        assert at_cluster("put", "at-once/ttl", "-", "--ttl", ttl).code == 0
    assert at_cluster("get", "at-once/ttl").out == b"\0\xff\n"
    assert seconds - 30 < float(at_cluster("ttl", "at-once/ttl").out) <= seconds


@process
@pytest.mark.parametrize("options", [[], ["--ttl", "1h"]], ids=["plain", "expiring"])
def test_a_write_whose_answer_is_lost_takes_effect_once(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch, options: list[str]
) -> None:
    call = BlockingConnection.call

    def lossy(self: Any, opening: bytes, message: bytes, patience_s: float) -> bytes:
        answer = call(self, opening, message, patience_s)
        if opening == short_call._BATCH:
            raise TimeoutError("lost")
        return answer

    monkeypatch.setattr(BlockingConnection, "call", lossy)
    key = f"at-once/lost/{len(options)}"
    give_input(monkeypatch, b"1")
    assert at_cluster("put", key, "-", *options).code == 0
    found = json.loads(at_cluster("get", key, "--output", "json").out)
    assert (found["version"], found["value"]) == (1, "1")


@process
def test_input_that_is_too_large_for_the_short_way_is_stored_whole(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    value = bytes(range(256)) * 1000
    give_input(monkeypatch, value)
    assert at_cluster("put", "at-once/large", "-").code == 0
    assert at_cluster("get", "at-once/large").out == value


@process
def test_many_values_and_partitions(cluster: LocalCluster) -> None:
    host, _, port = cluster.endpoints.partition(",")[0].rpartition(":")
    nodes = [(host, int(port))]
    for number in range(40):
        key, value = b"at-once/%d" % number, bytes(1500 * number)
        revision = short_call.write(nodes, short_call.PUT, key, value)
        found = short_call.get(nodes, key)
        assert found == (value, 1, revision, revision, 0)


@process
def test_a_container_asks_its_own_node_whether_it_serves(
    at_cluster: Command, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("NODE_ID", "LISTEN", "DATA_DIR", "INITIAL_NODES"):
        monkeypatch.setenv(f"KVSTORE_{name}", "of the node")
    address = cluster.endpoints.split(",")[1]
    with monkeypatch.context() as patch:
        patch.setattr(words, "run", None)  # nobody may call it
        asked = [at_cluster("health"), at_cluster("health", address)]
    assert [each.code for each in asked] == [0, 0]
    assert asked[1].err == f"kvstore: {address} serves\n"
    nobody = at_cluster("health", "127.0.0.1:1", "--timeout", "1")
    assert (nobody.code, nobody.err) == (3, "kvstore: 127.0.0.1:1 does not serve\n")


@pytest.mark.parametrize(
    "typed",
    [
        ["get"],
        ["get", "a", "b"],
        ["get", "a", "--receipt"],
        ["put", "-", "1"],
        ["put", "a", "1", "--ttl", "1.5"],
        ["put", "a", "1", "--ttl", "0"],
        ["put", "a", "1", "--ttl", "999999d"],
        ["put", "a", "1", "--ttl"],
        ["--ttl", "5", "put", "a", "1"],
        ["get", "a", "--ttl", "5"],
        ["--endpoints", "nowhere", "get", "a"],
        ["get", "a", "--output", "table"],
        ["get", "a", "--timeout", "soon"],
        ["scan", "a"],
        ["--help"],
        [],
    ],
)
def test_all_else_goes_the_usual_way(typed: list[str], command: Command) -> None:
    with pytest.raises(NotDone):
        run_at_once(typed)


def test_an_error_on_the_usual_way_does_not_name_the_other(
    command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    handled: list[object] = []

    def run(*_arguments: object, **_options: object) -> int:
        handled.append(sys.exception())
        return 0

    monkeypatch.setattr(words, "run", run)
    assert command("scan", "a").code == 0
    assert handled == [None]


@pytest.mark.parametrize("name", ["TOKEN", "TLS_CA", "CLIENT_CONFIG", "ENDPOINT"])
def test_so_do_other_settings(name: str, command: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(f"KVSTORE_{name}", "x")
    with pytest.raises(NotDone, match="other settings"):
        run_at_once(["get", "a"])


def test_formats_and_limits_are_those_of_the_client() -> None:
    assert short_call._COMMAND.format == command._HEADER.format
    assert short_call._RECORD.format == record.HEADER.format
    assert command.OperationKind.PUT == short_call.PUT
    assert command.OperationKind.DELETE == short_call.DELETE
    assert command.OperationKind.CHANGE == short_call.CHANGE
    assert command._TIMED == short_call._TIMED
    expiring = change.Change(change.Action.PUT, b"value", lifetime_ms=90_000)
    assert change.encode_change(expiring) == short_call.expiring_put(b"value", 90_000)
    assert command._KNOWS_HOLDS == short_call._KNOWS_HOLDS
    assert limits.KEY_BYTES_MAX == at_once._KEY_BYTES_MAX
    assert limits.VALUE_BYTES_MAX_DEFAULT == at_once._VALUE_BYTES_MAX
