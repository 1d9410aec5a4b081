"""The real engine's tables follow the live data, however values leave. Time is virtual."""

import re
import struct
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from unittest import mock

import pytest

from kvstore.cluster.ids import GroupId
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, encode_command, with_clock
from kvstore.server.storage.apply.header_cache import HeaderCache
from kvstore.server.storage.engine import reclaimer, rocks_engine
from kvstore.server.storage.engine.keys import replica_end, replica_prefix
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage.commands import Operation, apply_commands, delete, put

MIB = 1 << 20
GROUPS = [GroupId(number) for number in range(1, 11)]
LARGE = [b"large/%02d" % number for number in range(40)]
VALUE_BYTES_MAX = 200_000
TTL_MS = 1000
WAYS = ["deleted", "expired", "overwritten", "overwritten with a TTL", "moved"]


class Node:
    """An engine with ten partitions, whose reclaimer works only in `wait`."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.now_s, self.compactions = folder, 0.0, 0
        self.open()

    def open(self) -> None:
        self.engine, self.headers = RocksEngine(str(self.folder)), HeaderCache()
        self.states = {group: PartitionState(self.engine, group) for group in GROUPS}
        self.reclaimer = self.engine._reclaimer = reclaimer.Reclaimer(
            self.engine, lambda: 1 << 40, 0, str(self.folder), monotonic_s=lambda: self.now_s
        )

    def close(self) -> None:
        self.engine._reclaimer = None
        self.engine.close()

    def restart(self, *, is_killed: bool) -> None:
        if is_killed:  # at the worst moment: no entry will be applied again
            self.engine.flush()
            self.close()
        else:
            self.reclaimer.start()
            self.engine.close()
        self.open()

    def apply(self, group: GroupId, operations: Iterable[Operation], clock_ms: int = 0) -> None:
        kinds, keys, arguments = zip(*operations, strict=True)
        command = with_clock(encode_command(bytes(kinds), keys, arguments, timed=True), clock_ms)
        state = self.states[group]
        apply_commands(self.engine, [(state, [(state.applied_index + 1, command)])], self.headers)

    def wait(self, seconds: int) -> None:
        with mock.patch.object(self.engine, "compact", wraps=self.engine.compact) as compact:
            for _ in range(seconds):
                self.now_s += 1
                self.reclaimer.work()
        self.compactions += compact.call_count

    def written_bytes(self) -> int:
        """Returns the size of all tables that RocksDB has ever written, according to its logs."""
        logs = b"".join(file.read_bytes() for file in self.folder.glob("LOG*"))
        return sum(map(int, re.findall(rb'"table_file_creation".*?"file_size": (\d+)', logs)))

    def live_bytes(self) -> int:
        page = self.engine.scan(b"", None, limit=1 << 30, bytes_max=1 << 40)
        return sum(map(len, page.keys + page.values))


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setattr(rocks_engine, "_TABLE_FILE_BYTES", 4 * MIB)
    monkeypatch.setattr(reclaimer, "STEP_BYTES", 8 * MIB)
    with closing(Node(tmp_path)) as opened:
        yield opened


def put_with_ttl(key: bytes, value: bytes) -> Operation:
    return OperationKind.CHANGE, key, encode_change(Mutation(Action.PUT, value, ttl_ms=TTL_MS))


def a_value(random: Random) -> bytes:
    return random.randbytes(random.randrange(VALUE_BYTES_MAX))


def lose(node: Node, group: GroupId, way: str, keys: list[bytes]) -> None:
    if way == "deleted":
        node.apply(group, map(delete, keys))
    elif way == "expired":
        due = struct.pack("<Q", TTL_MS)
        node.apply(group, [(OperationKind.EXPIRE, key, due) for key in keys], TTL_MS)
    elif way != "moved":
        write = put if way == "overwritten" else put_with_ttl
        node.apply(group, [write(key, b"done") for key in keys])
    elif group != GROUPS[4]:
        batch = node.engine.new_batch()
        batch.delete_range(replica_prefix(group, 0), replica_end(group, 0))
        node.engine.write(batch)


@pytest.mark.parametrize("restart", ["none", "stopped", "killed", "killed half way"])
@pytest.mark.parametrize("way", [*WAYS, "mixed"])
def test_space_follows_the_live_data(node: Node, way: str, restart: str) -> None:
    random = Random(f"{way} {restart}")
    for group in GROUPS:
        node.apply(group, [put(b"small/%d" % number) for number in range(1000)])
        node.apply(group, [put_with_ttl(key, a_value(random)) for key in LARGE])
        if random.random() < 0.3:
            node.engine.flush()
    if random.random() < 0.5:
        node.engine.compact(b"", b"\xff")
    node.restart(is_killed=True)
    before, written = node.live_bytes(), node.written_bytes()

    for group in GROUPS:
        chosen = random.choice(WAYS[:-1]) if way == "mixed" else way
        lose(node, group, chosen, random.sample(LARGE, len(LARGE) * 9 // 10))
    while restart == "killed half way" and not node.compactions and node.now_s < 60:
        node.wait(1)
    if restart != "none":
        node.restart(is_killed=restart != "stopped")
    node.wait(120 - int(node.now_s))

    rest = node.live_bytes()
    assert rest < before / 6
    assert node.engine.int_property("live-sst-files-size") <= 3 * rest
    node.wait(600)
    node.compactions = 0
    node.restart(is_killed=False)
    node.wait(600)
    assert node.compactions == 0, "the work is not repeated"
    assert 0 < node.written_bytes() - written <= 1.5 * before


@pytest.mark.parametrize("load", ["varying sizes", "new values that shrink"])
def test_steady_overwrites_are_left_to_rocksdb(node: Node, load: str) -> None:
    random = Random(load)
    for second in range(100):
        keys = LARGE[:10] if load == "varying sizes" else [b"%d" % second + k for k in LARGE[:10]]
        group = random.choice(GROUPS)
        node.apply(group, [put(key, a_value(random)) for key in keys])
        node.wait(1)
        if load != "varying sizes":
            node.apply(group, [put(key, b"done") for key in keys])
    node.wait(120)
    assert node.compactions == 0


def test_values_that_grow_and_shrink_in_turn_do_not_keep_rewriting_the_others(node: Node) -> None:
    random, (hot, *cold) = Random(1), GROUPS[:7]
    for group in cold:
        node.apply(group, [put(key, a_value(random)) for key in LARGE])
    node.engine.flush()
    for turn in range(5):
        node.compactions = 0
        node.apply(hot, [put(key, bytes(300_000)) for key in LARGE])
        lose(node, hot, "overwritten", LARGE)
        node.wait(60)
        assert turn == 0 or node.compactions == 0
    for group in cold:
        lose(node, group, "overwritten", LARGE[4:])
    node.wait(120)
    assert node.engine.int_property("live-sst-files-size") <= 3 * node.live_bytes()


def test_space_comes_back_each_time_that_the_values_shrink(node: Node) -> None:
    random = Random(1)
    for _ in range(3):
        for group in GROUPS[:4]:
            node.apply(group, [put(key, a_value(random)) for key in LARGE])
        node.engine.flush()
        for group in GROUPS[:4]:
            lose(node, group, "overwritten", LARGE[4:])
        node.wait(120)
        assert node.engine.int_property("live-sst-files-size") <= 3 * node.live_bytes()


def test_an_hour_of_locks_writes_nothing(node: Node) -> None:
    node.reclaimer.save()
    saved_ns = (node.folder / "garbage.json").stat().st_mtime_ns
    node.apply(GROUPS[0], [put(key, Random(key).randbytes(VALUE_BYTES_MAX)) for key in LARGE])
    node.engine.flush()
    for _ in range(720):
        node.apply(GROUPS[0], [put_with_ttl(b"lock", b"holder")])
        node.apply(GROUPS[0], [delete(b"lock")])
        node.wait(5)
    assert node.compactions == 0
    assert (node.folder / "garbage.json").stat().st_mtime_ns == saved_ns


@pytest.mark.parametrize("text", [b"", b"\xff\0", b"7", b'[[["zz", 1]], 0, ""]', b"[[], 1e999, 2]"])
def test_damaged_estimates_are_ignored(node: Node, text: bytes) -> None:
    (node.folder / "garbage.json").write_bytes(text)
    node.restart(is_killed=True)
    node.wait(60)
    assert node.compactions == 0


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_restart_does_not_take_tiny_tombstones_for_large_values(
    node: Node, is_killed: bool
) -> None:
    group, random = GROUPS[0], Random(1)
    node.apply(group, [put(b"%d" % number, random.randbytes(100_000)) for number in range(50)])
    node.engine.compact(b"", b"\xff")
    for operation in (put, delete):
        node.apply(group, [operation(b"3/%d" % number) for number in range(500)])
    node.engine.flush()
    node.restart(is_killed=is_killed)
    node.wait(60)
    assert node.compactions == 0
