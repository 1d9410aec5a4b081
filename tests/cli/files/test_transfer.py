"""Import, export and backup with real nodes."""

from __future__ import annotations

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.codec.text import to_json
from kvstore.datatools.files.exporter import Exporter, TtlReader
from kvstore.errors import SnapshotExpired, Unavailable
from kvstore.redis.core.layout import ValueType, pack_value
from kvstore.redis.tree.root import CollectionRoot
from tests.conftest import Command

pytestmark = pytest.mark.process

HOUR_MS = 3_600_000


def test_ttls_survive_export_and_import(
    at_cluster: Command, cluster: LocalCluster, tmp_path: Path
) -> None:
    file = tmp_path / "sessions.jsonl"
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put("export/{1}/session", "ada", ttl=3600)
        kv.put("export/{1}/name", "Ada")
        assert at_cluster("export", str(file), "--prefix", "export/").code == 0
        kv.delete_range(prefix="export/")
        assert at_cluster("import", str(file)).code == 0
        name, session = (kv.get_record(f"export/{{1}}/{each}") for each in ("name", "session"))
        kv.put("export/{1}/other", "b", ttl=3600)
        other = kv.get_record("export/{1}/other")
    assert name is not None
    assert session is not None
    assert other is not None
    assert name.expiry_ms == 0
    # The clock of a partition is read up to 5 s late, and the test itself takes time.
    assert abs(other.expiry_ms - session.expiry_ms) < 120_000
    assert [json.loads(line).keys() for line in file.read_text().splitlines()] == [
        {"key", "value"},
        {"key", "value", "ttl_ms"},
    ]


async def test_an_export_writes_the_current_value_and_ttl_of_a_key(cluster: LocalCluster) -> None:
    async with AsyncClient(cluster.endpoints, timeout_s=20) as kv:
        await kv.put("left/a", "1", ttl=HOUR_MS / 1000)
        record = await kv.get_record("left/a")
        assert record is not None
        partitions = (await kv.cluster_map()).settings.partitions
        found = await TtlReader(kv, partitions).value_and_ttl(b"left/a", record)
        assert found is not None
        assert found[0] == b"1"
        assert HOUR_MS - 120_000 < found[1] <= HOUR_MS
        await kv.put("left/a", "2")
        assert await TtlReader(kv, partitions).value_and_ttl(b"left/a", record) == (b"2", 0)
        await kv.delete("left/a")
        assert await TtlReader(kv, partitions).value_and_ttl(b"left/a", record) is None


async def test_nodes_of_an_earlier_release_give_a_file_without_ttls(
    cluster: LocalCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    class ClientOfThem(AsyncClient):
        async def ttl(self, key: bytes | str, *, timeout_s: float | None = None) -> float | None:
            raise Unavailable("upgrade the nodes")

    async with ClientOfThem(cluster.endpoints, timeout_s=20) as kv:
        await kv.put("left/a", "1", ttl=HOUR_MS / 1000)
        record = await kv.get_record("left/a")
        assert record is not None
        ttls = TtlReader(kv, 1)
        for _ in range(2):
            assert await ttls.value_and_ttl(b"left/a", record) == (b"1", 0)
    warning = "kvstore: the file has no TTLs of partition 0: upgrade the nodes\n"
    assert capsys.readouterr().err == warning


def test_an_export_succeeds_while_keys_expire(at_cluster: Command, cluster: LocalCluster) -> None:
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put("ending/a", "1", ttl=0.3)
    finished = at_cluster("export", "-", "--prefix", "ending/")
    assert finished.code == 0
    assert all(json.loads(line)["ttl_ms"] <= HOUR_MS for line in finished.out.splitlines())


def test_an_export_to_stdout_prints_its_summary_to_stderr(
    at_cluster: Command, cluster: LocalCluster
) -> None:
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put("standard/a", "1")
    finished = at_cluster("export", "-", "--prefix", "standard/")
    assert finished.out == b'{"key": "standard/a", "value": "1"}\n'
    assert finished.err.startswith("kvstore: exported 1 record in ")


@pytest.mark.parametrize("name", ["export", "backup"])
def test_a_full_disk_is_reported(at_cluster: Command, name: str) -> None:
    finished = at_cluster(name, "/dev/full")
    assert finished.code == 2
    assert finished.err == "kvstore: /dev/full: No space left on device\n"


def test_an_oversized_key_is_reported_truncated_with_its_line(
    at_cluster: Command, tmp_path: Path
) -> None:
    file = tmp_path / "long.jsonl"
    lines = [{"key": "long/a", "value": "1"}, {"key": "k" * 5_000_000, "value": "1"}]
    file.write_text("".join(json.dumps(each) + "\n" for each in lines))
    finished = at_cluster("import", str(file))
    assert finished.code == 4, "the row before it was stored"
    assert f"{file}, line 2, key kkk" in finished.err
    assert "key has 5000000 bytes; the limit is 1 to 4096" in finished.err
    assert len(finished.err) < 1000


def test_a_backup_passes_through_a_pipe_with_its_ttls(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    with (
        LocalCluster(nodes=1, partitions=2, data_dir=tmp_path / "other") as other,
        Client(cluster.endpoints, timeout_s=20) as kv,
        Client(other.endpoints, timeout_s=20) as there,
    ):
        kv.put("backup/session", "ada", ttl=3600)
        line = (
            f"'{sys.executable}' -m kvstore backup - --endpoints {cluster.endpoints} | "
            f"'{sys.executable}' -m kvstore restore - --verify --endpoints {other.endpoints}"
        )
        subprocess.run(line, shell=True, check=True, capture_output=True, timeout=120)
        found = there.get_record("backup/session")
        assert found is not None
        assert found.value == b"ada"
        assert 0 < found.expiry_ms < 2 * HOUR_MS


PAGES_OF_KEYS = {b"%05d" % number: b"old" * 1000 for number in range(3000)}


async def test_an_export_shows_one_moment_while_others_write(cluster: LocalCluster) -> None:
    values = []

    def write(_key: bytes, value: bytes, _ttl_ms: int) -> None:
        if not values:
            with ThreadPoolExecutor() as pool, Client(cluster.endpoints, timeout_s=20) as other:
                pool.submit(other.put, "moment/02999", "new").result()
        values.append(value)

    async with AsyncClient(cluster.endpoints, timeout_s=20) as kv:
        await kv.prefixed("moment/").put_many(PAGES_OF_KEYS)
        await Exporter(b"moment/", write).run(kv, requires_snapshot=False)
        assert await kv.get("moment/02999") == b"new"
        await kv.delete_range(prefix="moment/")
    assert values == list(PAGES_OF_KEYS.values())


async def test_an_export_that_loses_its_snapshot_goes_on_with_a_warning_or_fails(
    cluster: LocalCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def expiring(self, *, prefix, start):
        yield b"lost/a", await self.get_record("lost/a")
        raise SnapshotExpired("node n1 has restarted")

    monkeypatch.setattr("kvstore.AsyncSnapshot.scan_records", expiring)
    keys = []
    async with AsyncClient(cluster.endpoints, timeout_s=20) as kv:
        await kv.put_many({"lost/a": "1", "lost/b": "2"})
        await Exporter(b"lost/", lambda key, *_: keys.append(key)).run(kv, requires_snapshot=False)
        with pytest.raises(SnapshotExpired):
            await Exporter(b"lost/", lambda *_: None).run(kv, requires_snapshot=True)
    assert keys == [b"lost/a", b"lost/b"]
    assert "may be torn" in capsys.readouterr().err


def test_an_export_warns_if_its_prefix_cuts_off_the_pages_of_a_collection(
    at_cluster: Command, cluster: LocalCluster
) -> None:
    root = pack_value(ValueType.HASH, CollectionRoot(b"{id}", b"", []).encode())
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put_many({b"cut/0/users": root, b"cut/0/\xff\xffo{id}": b"users"})
    assert "lacks the contents" in at_cluster("export", "-", "--prefix", "cut/0/u").err
    assert "lacks the contents" not in at_cluster("export", "-", "--prefix", "cut/0/").err


def test_the_state_of_a_mirror_is_neither_exported_nor_imported(
    at_cluster: Command, cluster: LocalCluster, tmp_path: Path
) -> None:
    file = tmp_path / "standby.csv"
    file.write_text("key,value\nclaim/.kvstore-mirror,{}\nclaim/a,1\n")
    assert "are left out" in at_cluster("import", str(file)).err
    with Client(cluster.endpoints, timeout_s=20) as kv:
        assert list(kv.scan_keys(prefix="claim/")) == [b"claim/a"]
        kv.put("claim/.kvstore-mirror", "{}")
        finished = at_cluster("export", "-", "--prefix", "claim/")
        kv.delete("claim/.kvstore-mirror")
    assert finished.out == b'{"key": "claim/a", "value": "1"}\n'
    assert "is a standby" in finished.err


def test_an_import_that_fails_leaves_nothing_for_the_sweeper_to_act_on(
    at_cluster: Command, cluster: LocalCluster, tmp_path: Path
) -> None:
    entry, file = b"half/0/\xff\xffo{id}", tmp_path / "shuffled.jsonl"
    first = json.dumps({"key": to_json(entry), "value": "root"})
    with Client(cluster.endpoints, timeout_s=20) as kv:
        for rest, code in (("wrong", 2), ('{"key": "half/0/root", "value": ""}', 0)):
            file.write_text(f"{first}\n{rest}\n")
            assert at_cluster("import", str(file)).code == code
            assert kv.exists(entry) == kv.exists("half/0/root")


def test_an_import_that_the_cluster_stops_halfway_does_not_exit_as_if_nothing_was_applied(
    at_cluster: Command, tmp_path: Path
) -> None:
    file, large = tmp_path / "rows.csv", f"halfway/large,{'x' * (2 << 20)}\n"
    file.write_text(f"key,value\n{large}")
    assert at_cluster("import", str(file)).code == 5
    file.write_text(f"key,value\nhalfway/small,1\n{large}")
    finished = at_cluster("import", str(file))
    assert finished.code == 4
    assert "the import is incomplete" in finished.err
    assert at_cluster("get", "halfway/small").out == b"1"


def test_a_delimiter_may_be_written_as_backslash_t(at_cluster: Command, tmp_path: Path) -> None:
    file = tmp_path / "rows.csv"
    file.write_text("key\tvalue\ntabbed/a\t1,2\n")
    assert at_cluster("import", str(file), "--delimiter", r"\t").code == 0
    assert at_cluster("get", "tabbed/a").out == b"1,2"


def test_an_export_warns_if_a_field_of_a_value_would_read_back_as_a_ttl(
    at_cluster: Command, tmp_path: Path
) -> None:
    value = '{"id":"a","ttl_ms":5}'
    at_cluster("put", "policy/a", value)
    layout = str(tmp_path / "policies.jsonl"), "--key", "policy/{id}"
    finished = at_cluster("export", *layout, "--prefix", "policy/")
    assert finished.code == 0
    assert finished.err.partition("does not read back")[2].count("add --value value") == 1
    assert not at_cluster("export", *layout, "--prefix", "policy/", "--value", "value").err
    at_cluster("delete", "policy/a")
    assert at_cluster("import", *layout, "--value", "value").code == 0
    assert at_cluster("get", "policy/a").out.decode() == value
