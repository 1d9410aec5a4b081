"""Another program deletes files of running nodes, whose open files may be the last copy."""

import shutil
from contextlib import closing

import pytest

from kvstore import Client, LocalCluster, ResourceExhausted
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from tests.support.waiting import block_until

pytestmark = pytest.mark.process


def remove(folder):
    shutil.rmtree(folder, ignore_errors=True)  # RocksDB deletes files of its own meanwhile


def empty_engine(data):
    for file in (data / "engine").iterdir():
        file.unlink(missing_ok=True)


def replace_by_copy(data):
    copy = shutil.copytree(data, data.with_name("copy"))
    remove(data)
    copy.rename(data)


def test_the_nodes_refuse_writes_and_a_backup_saves_everything(command, tmp_path):
    with LocalCluster(3, partitions=2) as cluster, Client(cluster.endpoints, timeout_s=30) as kv:
        at = "--endpoints", cluster.endpoints, "--timeout", "30"
        kv.put_many({f"key/{number}": "value" for number in range(100)})
        assert command("status", "--wait", *at).code == 0
        for node, delete in (("n1", remove), ("n2", empty_engine), ("n3", replace_by_copy)):
            delete(cluster.data_dir / node / "data")
        block_until(lambda: all("deleted" in (n.unfit_reason or "") for n in kv.status().nodes))

        checked = command("status", "--check", *at)
        assert (checked.code, "kvstore backup" in checked.err) == (1, True)
        with pytest.raises(ResourceExhausted, match="was deleted"):
            kv.put("key/0", "lost", timeout_s=5)
        assert kv.get("key/0") == b"value"
        saved = command("backup", "--per-partition", str(tmp_path / "backup"), *at)
        assert "100 records" in saved.out.decode() + saved.err

        # The manual's last resort, for a cluster that no longer answers.
        cluster.stop("n2")
        cluster.stop("n3")
        last = f"--backup={tmp_path / 'last'}", "--endpoints", cluster.addresses["n1"]
        saved = command("recover", "--lost=n2,n3", "--dry-run", "--timeout=30", *last)
        assert "100 records" in saved.out.decode() + saved.err
        cluster.stop("n1")
        for node in cluster.node_ids:
            assert "Traceback" not in cluster.logs(node)


def test_an_engine_whose_directory_is_gone_refuses_to_flush_and_keeps_its_records(tmp_path):
    with closing(RocksEngine(str(tmp_path / "engine"))) as engine:
        batch = engine.new_batch()
        batch.put(b"key", b"value")
        engine.write(batch)
        remove(tmp_path / "engine")
        with pytest.raises(ResourceExhausted, match="was deleted"):
            engine.flush()
        assert engine.get_many([b"key"]) == [b"value"]
