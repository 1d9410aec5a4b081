"""Loads a cluster once, and runs disposable copies of it."""

import os
import shutil
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.support.local import pids, wait_until_idle
from kvstore import Client, LocalCluster
from kvstore.local import Place
from kvstore.proof.bench.workloads import key_of

_BATCH_BYTES: Final = 2 << 20
_PROGRESS_S: Final = 10.0
SETTLE_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class Dataset:
    """The contents of a cluster of three nodes: keys with random, incompressible values."""

    keys: int
    value_bytes: int
    partitions: int

    @property
    def record_bytes(self) -> int:
        """The size of one key and its value."""
        return len(key_of(0)) + self.value_bytes


@contextmanager
def cluster_with(data: Dataset, folder: Path, base_port: int | None) -> Iterator[LocalCluster]:
    """Runs a `copy_of` the cluster with `data`."""
    with copy_of(data, folder, base_port) as copy, LocalCluster.attach(copy) as cluster:
        yield cluster


@contextmanager
def copy_of(
    data: Dataset, folder: Path, base_port: int | None, places: Mapping[str, Place] | None = None
) -> Iterator[Path]:
    """Copies the stopped cluster with `data` in `folder`, which is loaded first if it is missing.

    The copy is deleted afterwards, so every run starts from the same files.
    """
    loaded = folder / f"{data.keys}-keys-{data.value_bytes}-bytes-{data.partitions}-partitions"
    running = loaded.with_suffix(".running")
    if running.exists():
        LocalCluster.attach(running).down(delete_data=True)
    if not loaded.exists():
        with LocalCluster(
            3, partitions=data.partitions, data_dir=running, base_port=base_port, places=places
        ) as cluster:
            _load(cluster.endpoints, data)
            wait_until_idle(pids(cluster), SETTLE_S)
        running.rename(loaded)
    shutil.copytree(loaded, running, copy_function=_link_or_copy)
    try:
        yield running
    finally:
        shutil.rmtree(running)


def _link_or_copy(source: str, target: str) -> None:
    """Links RocksDB's table files, which never change, and copies all other files."""
    if source.endswith(".sst"):
        os.link(source, target)
    else:
        shutil.copy2(source, target)


def _load(endpoints: str, data: Dataset) -> None:
    """Puts all keys in ascending order, which needs the least compaction."""
    size, at_once = data.value_bytes, max(1, _BATCH_BYTES // data.record_bytes)
    began_s = shown_s = time.monotonic()
    with Client(endpoints, timeout_s=120) as client:
        for first in range(0, data.keys, at_once):
            count = min(at_once, data.keys - first)
            pool = os.urandom(count * size)
            client.put_many(
                {key_of(first + at): pool[at * size : (at + 1) * size] for at in range(count)}
            )
            if time.monotonic() - shown_s >= _PROGRESS_S or first + count == data.keys:
                shown_s = time.monotonic()
                took_s = shown_s - began_s
                print(f"loaded {first + count:,} of {data.keys:,} keys, {took_s:.0f} s", flush=True)
