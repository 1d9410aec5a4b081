"""--receipt shows which node served a command; consistency levels of multi-key gets and scans."""

import json
from typing import Any

import pytest

from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client.background import BackgroundCluster
from tests.conftest import Command

WRITES = (
    ("put", "k", "5"),
    ("increment", "k"),
    ("append", "k", "0"),
    ("touch", "k", "--no-ttl"),
    ("txn", "--then", "put k 1"),
    ("delete", "k"),
)


def parse_receipts(text: str) -> list[dict[str, str]]:
    """Parses the receipts printed on standard error."""
    # Event loops in one process share gRPC's wake-up socket, which may cause unrelated messages.
    prefix = "kvstore: receipt: "
    lines = [line for line in text.splitlines() if line.startswith(prefix)]
    bare = (line.removeprefix(prefix) for line in lines)
    return [dict(part.split(" ") for part in line.split(", ")) for line in bare]


def test_every_write_has_a_receipt(kvstore: Command, background: BackgroundCluster) -> None:
    cluster = background.cluster
    number = cluster.partition_of(b"k")
    for arguments in WRITES:
        finished = kvstore(*arguments, "--receipt")
        (receipt,) = parse_receipts(finished.err)
        assert finished.code == 0
        assert receipt["node"] == cluster.leader_of(b"k").name
        assert int(receipt["partition"]) == number
        assert int(receipt["revision"]) == cluster.partitions[number].revision
        assert receipt["level"] == "linearizable"
        as_json: dict[str, Any] = json.loads(
            kvstore(*arguments, "--receipt", "--output", "json").out
        )
        assert as_json["receipt"]["revision"] == cluster.partitions[number].revision
        assert as_json["receipt"]["token"]
        assert "receipt" not in kvstore(*arguments).err


def test_a_failed_condition_has_a_receipt(kvstore: Command) -> None:
    finished = kvstore("put", "k", "1", "--if-revision", "9", "--receipt")
    assert finished.code == 6
    assert "the condition does not hold" in finished.err
    (receipt,) = parse_receipts(finished.err)
    assert receipt["revision"] == "0"


def test_a_table_has_no_receipt_column(kvstore: Command) -> None:
    finished = kvstore("put", "k", "1", "--receipt", "--output", "table")
    assert "receipt" not in finished.out.decode()
    assert len(parse_receipts(finished.err)) == 1


@pytest.mark.parametrize("command_line", [("get",), ("scan",), ("scan", "--keys-only")])
def test_multi_key_gets_and_scans_honor_the_level_and_have_a_receipt_per_partition(
    kvstore: Command, background: BackgroundCluster, command_line: tuple[str, ...]
) -> None:
    keys = [f"key-{number}" for number in range(20)]
    written = [kvstore("put", key, "v", "--receipt") for key in keys]
    token = parse_receipts(written[0].err)[-1]["token"]
    asked = (*command_line, *(keys if command_line == ("get",) else ()))
    for level, name in (
        ((), "linearizable"),
        (("--consistency", "session"), "session"),
        (("--token", token), "session"),
        (("--max-staleness", "5"), "stale"),
    ):
        finished = kvstore(*asked, *level, "--receipt")
        assert finished.code == 0
        assert len(finished.out.splitlines()) == 20
        receipts = parse_receipts(finished.err)
        assert [each["partition"] for each in receipts] == ["0", "1", "2", "3"]
        assert {each["level"] for each in receipts} == {name}
        assert [("token" in each) for each in receipts] == [False, False, False, True]
        as_json = kvstore(*asked, *level, "--receipt", "--output", "json")
        assert len(as_json.out.splitlines()) == 20
        assert len(parse_receipts(as_json.err)) == 4
    kinds = {
        kind for node in background.cluster.nodes.values() for c in node.calls for kind in c.kinds
    }
    scans = {kv_pb2.SECTION_KIND_SCAN_SESSION, kv_pb2.SECTION_KIND_SCAN_STALE}
    reads = {kv_pb2.SECTION_KIND_READ_SESSION, kv_pb2.SECTION_KIND_READ_STALE}
    assert kinds >= (reads if command_line == ("get",) else scans)


def test_a_count_has_a_receipt_per_partition(
    kvstore: Command, background: BackgroundCluster
) -> None:
    finished = kvstore("count", "--receipt")
    assert finished.out == b"0\n"
    counted = [int(receipt["partition"]) for receipt in parse_receipts(finished.err)]
    assert counted == list(range(len(background.cluster.partitions)))


@pytest.mark.parametrize("words", ["count", "delete a b"])
def test_a_single_object_of_json_has_the_receipt(kvstore: Command, words: str) -> None:
    finished = kvstore(*words.split(), "--receipt", "--output", "json")
    assert json.loads(finished.out)["receipt"]["token"]
