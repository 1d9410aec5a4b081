"""What `locks`, `explain`, `scan`, `get`, `export` and `import` make of locks."""

import json
import sys
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from random import Random

import pytest

from kvstore import Client, LocalCluster
from kvstore.client.lock.holder import new_owner
from kvstore.client.lock.lock_queue import LockQueue
from kvstore.codec.text import from_json, to_json
from kvstore.datatools.files.row_writer import row_writer
from tests.conftest import Command

pytestmark = pytest.mark.process

PREFIX = "held/"
HOLDER = "[b]worker 7\n\x1b[2J"
SHOWN = r"[b]worker 7\x0a\x1b[2J"
DATA = {b"held/data": b"1", b"held/queue/1": b"10000"}


@pytest.fixture(scope="module")
def kv(cluster: LocalCluster) -> Iterator[Client]:
    """Holds "a job", which has a waiter. The lock "next" was handed over, and is not confirmed."""
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put_many(DATA)
        queue, owner = LockQueue(kv, b"", b"held/a job"), new_owner(Random(1), is_named=True)
        kv.transaction([], queue.renewal_writes(queue.new_entry_key(owner), 600))
        kv.put("held/a job", new_owner(Random(2), is_named=True) + HOLDER.encode(), ttl=600)
        kv.put("held/next", owner, ttl=600)
        yield kv
        kv.delete_range(prefix=PREFIX)


@pytest.fixture
def kvstore(at_cluster: Command, kv: Client) -> Command:
    return at_cluster


def at_terminal(kvstore: Command, *words: str) -> str:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(sys.stdout), "isatty", lambda _self: True)
        patch.setenv("COLUMNS", "200")
        return kvstore(*words).out.decode()


def json_lines(text: bytes | str) -> list[dict]:
    return [json.loads(line) for line in text.splitlines()]


def test_locks_and_explain_name_the_holder(kvstore: Command, kv: Client) -> None:
    token = kv.get_record("held/a job").create_revision
    job, handed = json_lines(kvstore("locks", "--prefix", PREFIX, "--output", "json").out)
    explained = json.loads(kvstore("explain", "held/a job", "--output", "json").out)["lock"]
    for each in (job, explained):
        assert 0 < each.pop("ttl_s") <= 600
        assert each == {"name": "held/a job", "holder": HOLDER, "token": token, "waiters": 1}
    assert handed["holder"] is None
    assert json.loads(kvstore("explain", "held/data", "--output", "json").out)["lock"] is None
    first, second = kvstore("locks", "--prefix", PREFIX).out.decode().splitlines()
    line = rf"lock held/a\x20job holder={SHOWN.replace(' ', r'\x20')} token={token} ttl_s="
    assert (first.startswith(line), first.endswith(" waiters=1")) == (True, True)
    assert second.startswith("lock held/next holder=- ")
    assert line in kvstore("explain", "held/a job").out.decode()
    assert SHOWN in at_terminal(kvstore, "locks", "--prefix", PREFIX)


def test_a_prefix_without_locks_is_no_error(kvstore: Command) -> None:
    found = kvstore("locks", "--prefix", "held/data")
    assert (found.code, found.out, found.err) == (0, b"", "")
    assert "did you mean --prefix held/?" in kvstore("locks", "--prefix", "held/*").err


@pytest.mark.parametrize("name", ["scan", "get"])
def test_only_a_terminal_gets_locks_in_words(kvstore: Command, kv: Client, name: str) -> None:
    stored = dict(kv.scan(prefix=PREFIX))
    words = ["scan", "--prefix", PREFIX] if name == "scan" else ["get", *map(bytes.decode, stored)]
    described = (
        f"(lock held by {SHOWN})",
        *("(lock being handed over)", "(queue of a lock)", "(waiter for a lock)"),
    )
    for output, is_terminal in product(("simple", "table", "json"), (True, False)):
        line = (*words, "--output", output)
        text = at_terminal(kvstore, *line) if is_terminal else repr(kvstore(*line).out)
        in_words = is_terminal and output != "json"
        assert [text.count(each) for each in described] == [in_words] * 4, text
    assert kvstore(*words).out == b"".join(b"%b\t%b\n" % each for each in stored.items())
    rows = json_lines(at_terminal(kvstore, *words, "--output", "json"))
    assert [each["value"] for each in rows] == [*map(to_json, stored.values())]


def test_get_of_one_lock_gives_a_pipe_its_bytes(kvstore: Command, kv: Client) -> None:
    assert at_terminal(kvstore, "get", "held/a job") == f"(lock held by {SHOWN})\n"
    assert kvstore("get", "held/a job").out == kv.get("held/a job")


def keys_and_values(lines: bytes) -> dict[bytes, bytes]:
    return {from_json(e["key"], "key"): from_json(e["value"], "value") for e in json_lines(lines)}


def test_an_export_leaves_out_locks_and_says_how_many(kvstore: Command, tmp_path: Path) -> None:
    piped = kvstore("export", "-", "--prefix", PREFIX)
    assert keys_and_values(piped.out) == DATA
    assert piped.err.endswith(", and left out 2 locks\n")
    file = tmp_path / "held.jsonl"
    result = json.loads(kvstore("export", str(file), "--prefix", PREFIX, "--output", "json").out)
    assert (result["records"], result["locks_left_out"]) == (len(DATA), 2)
    assert "lock" not in kvstore("export", "-", "--prefix", "held/data").err


@pytest.mark.parametrize(("suffix", "ttl_ms"), [("jsonl", 9000), ("json", 9000), ("csv", 0)])
def test_an_import_leaves_out_the_locks_of_an_older_export(
    kvstore: Command, kv: Client, tmp_path: Path, suffix: str, ttl_ms: int
) -> None:
    file, before = tmp_path / f"old.{suffix}", dict(kv.scan_records(prefix=PREFIX))
    with row_writer(file) as writer:
        for key, record in before.items():
            writer.write(key, record.value, 0 if key in DATA else ttl_ms)
    assert keys_and_values(kvstore("import", str(file), "--dry-run").out) == DATA
    assert "left out 2 locks" in kvstore("import", str(file)).err
    written = {key for key, record in kv.scan_records(prefix=PREFIX) if record != before[key]}
    assert written == DATA.keys()
