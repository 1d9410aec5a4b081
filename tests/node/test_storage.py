"""What a starting node makes of the files that a power cut, a bad disk or sudo has left."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from kvstore.cli.process.stopped_node import StoppedNode
from kvstore.cluster.ids import ReplicaId
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.server.commitlog.commit_log import LogRecord
from kvstore.server.node.lifecycle import exit_error
from kvstore.server.node.node import raft_config
from kvstore.server.node.settings.settings_sources import load_settings
from kvstore.server.node.storage import NodeStorage
from kvstore.server.replica.log.log_records import Bounds, RecordKind, encode_bounds
from kvstore.server.storage.engine.read_only import read_own_engine
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from kvstore.system.real import SystemClock, SystemFileSystem
from tests.storage.engine.contents import everything, put_all

OWN = {"node_id": "n1", "listen": "127.0.0.1:1", "initial_nodes": "n1=127.0.0.1:1"}
FIRST_FLUSH = {b"first": b"1"}


def settings_of(data: Path):
    return load_settings(OWN | {"data_dir": data, "commit_log_segment_bytes": 8 << 20})


@contextmanager
def opened(data: Path, *, with_log: bool = True) -> Iterator[NodeStorage]:
    dependencies = SimpleNamespace(
        files=SystemFileSystem(),
        process_id=1,
        random=Random(),
        clock=SystemClock(),
        open_engine=RocksEngine,
        read_engine=read_own_engine,
        sessions_max=8,
    )
    with ExitStack() as cleanup:
        storage = NodeStorage(settings := settings_of(data), dependencies, cleanup)
        if with_log:
            storage.open(raft_config(settings), must_exist=bool(storage.directory.cluster_id))
        yield storage


def is_damaged(data: Path) -> bool:
    """Whether `kvstore inspect` finds damage."""
    with closing(StoppedNode(str(data))) as node:
        node.read()
        return node.is_damaged


def flush_twice(data: Path, key_bytes: int = 3000, *, compacts_log: bool = False) -> Path:
    """Returns the MANIFEST, whose last record has a key of `key_bytes` twice."""
    with opened(data) as storage:
        for pairs in (FIRST_FLUSH, {b"x" * key_bytes: b"2"}):
            put_all(storage.engine, pairs)
            storage.engine.flush()
        if compacts_log:
            storage.log.append(
                [LogRecord(group=1, kind=RecordKind.BOUNDS, payload=encode_bounds(Bounds(7, 1)))]
            )
    (manifest,) = data.glob("engine/MANIFEST-*")
    return manifest


def zero_from(path: Path, offset: int) -> None:
    size = path.stat().st_size
    os.truncate(path, offset)
    os.truncate(path, size)


@pytest.mark.parametrize(
    ("key_bytes", "offset"), [(3000, 512), (3000, 4096), (20_000, 4096), (20_000, 36_864)]
)
def test_a_manifest_that_ends_in_zeros_loses_only_its_last_flush(
    tmp_path: Path, key_bytes: int, offset: int
) -> None:
    manifest = flush_twice(tmp_path, key_bytes)
    zero_from(manifest, offset)
    torn = manifest.read_bytes()
    assert not is_damaged(tmp_path)
    for _ in range(2):
        with opened(tmp_path) as storage:
            assert everything(storage.engine) == FIRST_FLUSH
    assert (tmp_path / "engine" / "torn-manifest").read_bytes() == torn


@pytest.mark.parametrize(
    "damage", ["log is compacted", "table is gone", "early flip", "last flip", "hole"]
)
def test_other_losses_of_the_manifest_are_damage_and_change_no_file(
    tmp_path: Path, damage: str
) -> None:
    manifest = flush_twice(tmp_path, compacts_log=damage == "log is compacted")
    data = bytearray(manifest.read_bytes())
    if damage == "last flip":
        data[4096] ^= 1
    elif damage == "hole":
        data[512:1024] = bytes(512)
    else:
        data[4096:] = bytes(len(data) - 4096)
        data[100] ^= damage == "early flip"
    manifest.write_bytes(data)
    if damage == "table is gone":
        min(tmp_path.glob("engine/*.sst")).unlink()
    tables = set(tmp_path.glob("engine/*.sst"))
    assert is_damaged(tmp_path)
    with pytest.raises(CorruptionError, match="is damaged"), opened(tmp_path):
        pass
    assert (manifest.read_bytes(), set(tmp_path.glob("engine/*.sst"))) == (data, tables)


@pytest.mark.parametrize("manifest_bytes", [0, 160, 1000, None])
def test_a_refused_start_deletes_no_file_of_the_engine(tmp_path: Path, manifest_bytes) -> None:
    manifest = flush_twice(tmp_path, compacts_log=True)
    if manifest_bytes is None:
        (manifest.parent / "CURRENT").unlink()
    else:
        os.truncate(manifest, manifest_bytes)
    files = {path: path.read_bytes() for path in manifest.parent.iterdir()}
    with pytest.raises(CorruptionError, match="is damaged"), opened(tmp_path):
        pass
    assert {path: path.read_bytes() for path in manifest.parent.iterdir()} == files


@pytest.mark.parametrize("was_damaged", [False, True])
def test_a_log_can_be_gone_only_once_the_joined_node_has_had_one(
    tmp_path: Path, was_damaged: bool
) -> None:
    with opened(tmp_path, with_log=False) as storage:
        if was_damaged:
            storage.directory.mark_damaged("a bad block")
        storage.directory.begin_incarnation("cluster", ReplicaId(4), {})
    assert not is_damaged(tmp_path)
    with opened(tmp_path):
        pass
    shutil.rmtree(tmp_path / "log")
    assert is_damaged(tmp_path)
    with pytest.raises(CorruptionError, match="commit log is gone"), opened(tmp_path):
        pass


def try_wrong_permissions(folder: Path) -> None:
    """Takes permissions from each file and directory in turn. Must run without privileges."""
    flush_twice(folder / "intact")
    refused = set()
    for name in [
        ".",
        *(each.relative_to(folder / "intact") for each in folder.glob("intact/**/*")),
    ]:
        for mode in (0, 0o500):
            data = shutil.copytree(folder / "intact", folder / "data")
            (data / name).chmod(mode)
            assert not is_inspected_as_damaged(data), name
            try:
                with opened(data) as storage:
                    assert len(everything(storage.engine)) == 2
            except (ConfigurationError, OSError) as problem:
                said = str(exit_error(problem, settings_of(data)))
                assert "the owner or the permissions are wrong" in said, (name, said)
                assert str(data / name) in said, (name, said)
                assert not any(each in said.lower() for each in ("damage", "corrupt", "version"))
                refused.add(str(name))
            if (data / name).exists():
                (data / name).chmod(0o700)
            shutil.rmtree(data)
    assert refused >= {".", "IDENTITY", "log", "engine/CURRENT", "engine/rocksdict-config.json"}


def is_inspected_as_damaged(data: Path) -> bool:
    try:
        return is_damaged(data)
    except PermissionError:
        return False


@pytest.mark.process
def test_an_inaccessible_file_is_blamed_on_its_permissions(tmp_path: Path) -> None:
    drop = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
    if drop and not shutil.which("setpriv"):
        pytest.skip("root can read all files, and there is no setpriv")
    code = f"from {__name__} import *; try_wrong_permissions(Path(sys.argv[1]))"
    root = Path(__file__).parents[2]
    subprocess.run([*drop, sys.executable, "-c", code, tmp_path], cwd=root, check=True)
