"""Whole runs of kvstore's commands, beside those of etcdctl and valkey-cli."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from tempfile import mkdtemp
from typing import Final

from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.redis.servers import durable_redis
from benchmarks.support.local import pids
from benchmarks.wide.timing import VALUE, Interface, Pair, Timing, time_call
from kvstore import LocalCluster

_KVSTORE: Final = str(Path(sys.executable).with_name("kvstore"))
_ROWS: Final = "rows.jsonl"
_SETS: Final = "sets.resp"
"""The same keys and values as in `_ROWS`, as SET commands."""


@dataclass(frozen=True)
class _Stores:
    """Three stores with the same keys, and the folder in which the commands run."""

    folder: Path
    cluster: LocalCluster
    etcd: str
    valkey: str

    def run(self, *line: str, stdin: str = os.devnull) -> None:
        """Runs a command, and writes its output to a file. Ends the benchmark if it fails."""
        with (self.folder / stdin).open("rb") as source, (self.folder / "out").open("wb") as output:
            ended = subprocess.run(
                line,
                stdin=source,
                stdout=output,
                stderr=subprocess.PIPE,
                cwd=self.folder,
                check=False,
            )
        if ended.returncode:
            raise SystemExit(f"{' '.join(line)} has failed: {ended.stderr.decode()}")

    def kvstore(self, words: str, cluster: LocalCluster | None = None) -> None:
        """Runs a command of kvstore, by default on the cluster that has the keys."""
        self.run(_KVSTORE, *words.split(), f"--endpoints={(cluster or self.cluster).endpoints}")

    def etcdctl(self, words: str) -> None:
        """Runs etcdctl on etcd's leader."""
        self.run("etcdctl", f"--endpoints={self.etcd}", "--command-timeout=2m", *words.split())

    def valkey_cli(self, option: str) -> None:
        """Runs valkey-cli, with the SET commands as its input."""
        self.run("valkey-cli", "-u", f"redis://{self.valkey}", option, stdin=_SETS)


@contextmanager
def _start(folder: Path, size: int) -> Iterator[_Stores]:
    random = Random(0)  # the stores would compress equal values
    values = {f"w/{n % 100}/{n}": random.randbytes(len(VALUE) // 2).hex() for n in range(size)}
    rows = (json.dumps({"key": key, "value": value}) + "\n" for key, value in values.items())
    (folder / _ROWS).write_text("".join(rows))
    (folder / _SETS).write_text("".join(_resp(("SET", *item)) for item in values.items()))
    with (
        LocalCluster() as cluster,
        EtcdCluster(folder / "etcd", stop_timeout_s=0) as etcd,
        durable_redis(folder, "valkey-server") as valkey,
    ):
        stores = _Stores(folder, cluster, etcd.addresses[etcd.leader()], valkey)
        stores.kvstore(f"import {_ROWS}")
        stores.valkey_cli("--pipe")
        etcd.put_many(values)
        yield stores


def _resp(words: Sequence[str]) -> str:
    return f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)


def _pair(ours: str, peer: str, theirs: str, stores: _Stores) -> Pair:
    run_peer = stores.etcdctl if peer == "etcdctl" else stores.valkey_cli
    return Pair(
        partial(time_call, partial(stores.kvstore, ours), pids(stores.cluster)),
        partial(time_call, partial(run_peer, theirs)),
        f"`{peer} {theirs}`",
    )


def _restore(stores: _Stores) -> Pair:
    """kvstore restores into three running nodes. etcd only writes the data directory of one."""
    stores.kvstore("backup restored.backup")
    stores.etcdctl("snapshot save restored.db")
    program = "etcdutl" if shutil.which("etcdutl") else "etcdctl"  # etcd 3.4 has no etcdutl

    def ours() -> Timing:
        with LocalCluster() as empty:
            restore = partial(stores.kvstore, "restore restored.backup", empty)
            return time_call(restore, pids(empty), repeats=False)

    def theirs() -> None:
        target = Path(mkdtemp(dir=stores.folder), "data")
        stores.run(program, "snapshot", "restore", "restored.db", f"--data-dir={target}")

    return Pair(ours, partial(time_call, theirs), f"`{program} snapshot restore`")


INTERFACE: Final = Interface(
    ("etcd", "etcdctl", "valkey-server", "valkey-cli"),
    {"small": 10, "large": 50_000},
    _start,
    {
        "start": partial(_pair, "get w/0/0", "etcdctl", "get w/0/0"),
        "import": partial(_pair, f"import {_ROWS}", "valkey-cli", "--pipe"),
        "export": partial(_pair, "export all.jsonl --all", "etcdctl", "get --prefix w/ -w json"),
        "backup": partial(_pair, "backup all.backup --force", "etcdctl", "snapshot save all.db"),
        "restore": _restore,
        "du": partial(_pair, "du --all", "valkey-cli", "--memkeys"),
    },
)
