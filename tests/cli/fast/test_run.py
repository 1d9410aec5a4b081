"""The fast path for short commands behaves like the full client, which all other commands use."""

from __future__ import annotations

import io
import json
import re
import sys
from typing import Any

import pytest

from kvstore import Unavailable
from kvstore.cli import run as words
from kvstore.cli.fast import run as at_once
from kvstore.cli.fast import short_call, short_fields, short_wire
from kvstore.cli.fast.run import run_fast_path
from kvstore.cli.fast.short_call import NeedsFullClient, SeedNodes
from kvstore.cluster import levels
from kvstore.codec import change, command, limits, record, results
from kvstore.generated.kvstore.v1 import admin_pb2, kv_pb2, map_pb2
from kvstore.local import LocalCluster
from kvstore.net.http2.blocking import BlockingConnection, NoResponse
from kvstore.net.http2.headers import encode
from tests.conftest import Command

process = pytest.mark.process
pytestmark = pytest.mark.usefixtures("patient_short_commands")


SCRIPT = (
    ("put K/a é\udcff", 0),
    ("get K/a", 0),
    ("put K/a 2 --if-absent", 6),
    ("put K/b 2 --if-absent --ttl 1h", 0),
    ("put K/b 3 --if-value 1", 6),
    ("put K/b 3 --if-value=2 --previous", 0),
    ("put K/c 4 --previous --if-revision 0", 0),
    ("put K/d 4 --if-revision 1", 6),
    ("get K/c K/d K/a K/b K/c K/e", 1),
    ("get K/c K/c", 0),
    ("exists K/c K/d K/c", 1),
    ("exists K/c K/a --quiet", 0),
    ("delete K/b --if-revision 0", 6),
    ("delete K/b --if-value 3", 0),
    ("delete K/c --previous", 0),
    ("delete K/c --previous", 1),
    ("delete K/c --if-revision 0", 1),
    ("delete K/c --if-value 4", 6),
    ("delete K/a", 0),
    ("delete K/a", 1),
    ("get K/a", 1),
)
"""Commands and their exit codes. No key is left in the end."""


@process
@pytest.mark.parametrize("output", ["simple", "json"])
def test_the_fast_path_and_the_full_client_print_the_same(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch, output: str
) -> None:
    def finished() -> list[tuple[int, bytes]]:
        lines = [line.replace("K/", "at-once/both/").split() for line, _ in SCRIPT]
        done = [at_cluster(*each, "--output", output) for each in lines]
        return [(each.code, without_revisions(each.out + each.err.encode())) for each in done]

    with monkeypatch.context() as patch:
        patch.setattr(words, "run", None)  # the full client must not run
        short = finished()
    monkeypatch.setenv("KVSTORE_TIMEOUT", "20.0")
    usual = finished()
    assert [code for code, _ in usual] == [code for _, code in SCRIPT]
    assert short == usual


def without_revisions(printed: bytes) -> bytes:
    """Masks revisions and expiry times, which differ between runs."""
    return re.sub(rb'(^|revision"?:? |expiry_ms": )[1-9]\d*(?=[\n,;}])', rb"\1N", printed)


def give_input(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))


@process
@pytest.mark.parametrize(("ttl", "seconds"), [("90", 90), ("15m", 900), ("7d", 604_800)])
def test_a_put_accepts_a_ttl_and_standard_input(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch, ttl: str, seconds: int
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(words, "run", None)  # the full client must not run
        give_input(monkeypatch, b"\0\xff\n")
        assert at_cluster("put", "at-once/ttl", "-", "--ttl", ttl).code == 0
    assert at_cluster("get", "at-once/ttl").out == b"\0\xff\n"
    assert seconds - 30 < float(at_cluster("ttl", "at-once/ttl").out) <= seconds


@process
@pytest.mark.parametrize("options", [[], ["--ttl", "1h"], ["--if-absent"]], ids=str)
def test_a_write_whose_response_is_lost_is_applied_once(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch, options: list[str]
) -> None:
    call = BlockingConnection.call

    def lossy(self: Any, opening: bytes, message: bytes, timeout_s: float) -> bytes:
        response = call(self, opening, message, timeout_s)
        if short_call._BATCH.encode() in opening:
            raise TimeoutError("lost")
        return response

    monkeypatch.setattr(BlockingConnection, "call", lossy)
    key = f"at-once/lost/{len(options)}"
    give_input(monkeypatch, b"1")
    assert at_cluster("put", key, "-", *options).code == 0
    found = json.loads(at_cluster("get", key, "--output", "json").out)
    assert (found["version"], found["value"]) == (1, "1")


@process
@pytest.mark.parametrize(
    ("first", "said"),
    [
        (TimeoutError("lost"), "may have been applied"),
        (NoResponse(encode([(":status", "502")])), "may have been applied"),
        (short_wire.field(1, b"\x06"), "may have been applied"),
        (NoResponse(encode([("kvstore-outcome", "definite")])), "nothing was applied"),
        (short_wire.field(1, b"\x02"), "nothing was applied"),
    ],
    ids=["lost", "proxy", "leader-changed", "refused", "not-leader"],
)
def test_a_refused_retry_is_definite_only_if_the_first_attempt_was_refused_too(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch, first: bytes | Exception, said: str
) -> None:
    call = BlockingConnection.call

    def failing(self: Any, opening: bytes, message: bytes, timeout_s: float) -> bytes:
        if short_call._BATCH.encode() not in opening:
            return call(self, opening, message, timeout_s)
        if isinstance(first, Exception):
            raise first
        return first

    def refused(*_arguments: Any) -> None:
        raise Unavailable("nothing was applied")

    monkeypatch.setattr(BlockingConnection, "call", failing)
    monkeypatch.setattr("kvstore.cli.options.Options.run", refused)
    assert said in at_cluster("put", "at-once/doubt", "1").err


@process
def test_input_too_large_for_the_fast_path_is_stored_completely(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    value = bytes(range(256)) * 1000
    give_input(monkeypatch, value)
    assert at_cluster("put", "at-once/large", "-").code == 0
    assert at_cluster("get", "at-once/large").out == value


@process
def test_the_fast_path_reads_many_values_from_several_partitions(cluster: LocalCluster) -> None:
    host, _, port = cluster.endpoints.partition(",")[0].rpartition(":")
    seeds = SeedNodes([(host, int(port))])
    stored = {}
    for number in range(40):
        key, value = b"at-once/%d" % number, bytes(1500 * number)
        revision, _ = short_call.write(seeds, key, short_wire.SingleWrite(short_wire.PUT, value))
        stored[key] = (value, 1, revision, revision, 0)
    assert short_call.get(seeds, [*stored, b"at-once/absent"]) == stored


@process
def test_health_uses_the_fast_path_despite_the_node_variables_of_a_container(
    at_cluster: Command, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("NODE_ID", "LISTEN", "DATA_DIR", "INITIAL_NODES", "AUTO_JOIN"):
        monkeypatch.setenv(f"KVSTORE_{name}", "of the node")
    address = cluster.endpoints.split(",")[1]
    with monkeypatch.context() as patch:
        patch.setattr(words, "run", None)  # the full client must not run
        asked = [at_cluster("health"), at_cluster("health", address)]
    assert [each.code for each in asked] == [0, 0]
    assert asked[1].err == f"kvstore: {address} serves\n"
    nobody = at_cluster("health", "127.0.0.1:1", "--timeout", "1")
    assert (nobody.code, "127.0.0.1:1 does not serve" in nobody.err) == (3, True)


@pytest.mark.parametrize(
    "typed",
    [
        ["get"],
        ["get", *map(str, range(65))],
        ["get", "a", "b", "-"],
        ["get", "a", "--previous"],
        ["put", "a", "1", "--previous=yes"],
        ["put", "a", "1", "--if-absent", "--if-revision", "0"],
        ["put", "a", "1", "--if-revision", "-1"],
        ["put", "a", "1", "--if-revision", "9" * 20],
        ["put", "a", "1", "--if-value", "--previous"],
        ["delete", "a", "--if-absent"],
        ["delete", "a", "b"],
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
def test_other_command_lines_fall_back_to_the_full_client(
    typed: list[str], command: Command
) -> None:
    with pytest.raises(NeedsFullClient) as failure:
        run_fast_path(typed)
    assert failure.value.__cause__ is None, "the fallback must come before any request to a node"


def test_errors_of_the_full_client_are_not_chained_to_the_fallback_exception(
    command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    handled: list[object] = []

    def run(*_arguments: object, **_options: object) -> int:
        handled.append(sys.exception())
        return 0

    monkeypatch.setattr(words, "run", run)
    assert command("scan", "a").code == 0
    assert handled == [None]


@pytest.mark.parametrize("name", [name for name in vars(short_fields) if name[0].isupper()])
def test_field_numbers_are_those_of_the_protocol(name: str) -> None:
    message = (vars(admin_pb2) | vars(kv_pb2) | vars(map_pb2))[name]
    numbers = {field.name.upper(): field.number for field in message.DESCRIPTOR.fields}
    copied = {item for item in vars(getattr(short_fields, name)).items() if item[0].isupper()}
    assert copied <= numbers.items()


def test_formats_and_limits_are_those_of_the_client() -> None:
    assert short_wire.COMMAND.format == command._HEADER.format
    assert short_wire.RECORD.format == record.HEADER.format
    assert short_wire.OPERATION_RESULT.format == change._RESULT.format
    for name in ("PUT", "DELETE", "CHANGE"):
        assert getattr(short_wire, name) == command.OperationKind[name]
    for name in ("DONE", "CONDITION_FAILED", "ABSENT"):
        assert getattr(short_wire, name) == change.ChangeStatus[name]
    for name in ("IF_ABSENT", "IF_REVISION", "IF_VALUE", "TTL", "RETURN_PREVIOUS"):
        assert getattr(short_wire, name) == getattr(change, f"_{name}")
    refusal = results.RESULTS_FORMAT, results.CommandOutcome.SESSION_UNKNOWN
    assert tuple(short_wire.SESSION_UNKNOWN) == refusal
    assert command.COMMAND_FORMAT == short_wire.COMMAND_FORMAT
    assert (levels.BASE_LEVEL, levels.RELEASE) == (short_wire.BASE_LEVEL, short_wire.RELEASE)
    assert command._TIMED == short_wire.TIMED
    assert command._KNOWS_INTENTS == short_wire.KNOWS_INTENTS
    assert limits.KEY_BYTES_MAX == at_once._KEY_BYTES_MAX
    assert limits.VALUE_BYTES_MAX_DEFAULT == at_once._VALUE_BYTES_MAX


@pytest.mark.parametrize(
    "options",
    [
        {"if_absent": True, "ttl_ms": 90_000},
        {"if_revision": 0},
        {"if_revision": 7, "if_value": b"old", "ttl_ms": 1, "returns_previous": True},
    ],
)
def test_mutations_are_encoded_as_the_client_encodes_them(options: dict[str, Any]) -> None:
    short = short_wire.SingleWrite(short_wire.PUT, b"value")
    vars(short).update(options)
    usual = change.Mutation(change.Action.PUT, b"value", **options)
    assert short.encoded() == (short_wire.CHANGE, change.encode_change(usual))
