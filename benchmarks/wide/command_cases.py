"""Whole runs of kvstore's commands, beside those of etcdctl and valkey-cli."""

import json
import os
import shlex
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
_EDITOR: Final = "sh -c 'printf $$ > \"$0\"'"
"""Replaces the text of a file with another text each time."""
_COPY_SCRIPT: Final = (
    "for _, key in ipairs(redis.call('KEYS', 'w/*')) do"
    " redis.call('COPY', key, key, 'DB', 1, 'REPLACE') end"
)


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
                env=os.environ | {"VISUAL": _EDITOR},
                check=False,
            )
        if ended.returncode:
            raise SystemExit(f"{' '.join(line)} has failed: {ended.stderr.decode()}")

    def kvstore(self, words: str, cluster: LocalCluster | None = None) -> None:
        """Runs a command of kvstore, by default on the cluster that has the keys."""
        self.run(*self.kvstore_line(words, cluster))

    def kvstore_line(self, words: str, cluster: LocalCluster | None = None) -> list[str]:
        """Returns the command line that `kvstore` runs."""
        command, *rest = words.split()
        return [_KVSTORE, command, f"--endpoints={(cluster or self.cluster).endpoints}", *rest]

    def etcdctl(self, words: str) -> None:
        """Runs etcdctl on etcd's leader."""
        self.run(*self.etcdctl_line(words))

    def etcdctl_line(self, words: str) -> list[str]:
        """Returns the command line that `etcdctl` runs."""
        return ["etcdctl", f"--endpoints={self.etcd}", "--command-timeout=2m", *words.split()]

    def valkey_cli(self, words: str) -> None:
        """Runs valkey-cli, with the SET commands as its input."""
        self.run("valkey-cli", "-u", f"redis://{self.valkey}", *shlex.split(words), stdin=_SETS)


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


def _copy(stores: _Stores) -> Pair:
    """kvstore copies to another cluster, and Valkey to another database of the same process."""

    def ours() -> Timing:
        with LocalCluster() as empty:
            copy = partial(stores.kvstore, f"copy --prefix w/ --to {empty.endpoints}")
            return time_call(copy, [*pids(stores.cluster), *pids(empty)], repeats=False)

    theirs = partial(stores.valkey_cli, shlex.join(["EVAL", _COPY_SCRIPT, "0"]))
    return Pair(ours, partial(time_call, theirs), "`valkey-cli EVAL`, with `COPY`")


def _edit(stores: _Stores) -> Pair:
    get, put = (shlex.join(stores.etcdctl_line(each)) for each in ("get edited", "put edited"))
    theirs = partial(stores.run, "sh", "-c", f"{get} > text && {_EDITOR} text && {put} < text")
    return Pair(
        partial(time_call, partial(stores.kvstore, "edit edited"), pids(stores.cluster)),
        partial(time_call, theirs),
        "`etcdctl get` and `put`",
    )


def _fenced_put(stores: _Stores) -> Pair:
    """A command takes a lock, and a second one writes. etcdctl has no fence to give to its put."""
    put = shlex.join(stores.kvstore_line("put guarded 1")) + ' --fence "$KVSTORE_LOCK_FENCE"'
    ours = (*stores.kvstore_line("lock job --"), "sh", "-c", put)
    theirs = (*stores.etcdctl_line("lock job --"), *stores.etcdctl_line("put guarded 1"))
    return Pair(
        partial(time_call, partial(stores.run, *ours), pids(stores.cluster)),
        partial(time_call, partial(stores.run, *theirs)),
        "`etcdctl lock` and `put`",
    )


INTERFACE: Final = Interface(
    ("etcd", "etcdctl", "valkey-server", "valkey-cli"),
    {"small": 10, "large": 50_000},
    _start,
    {
        "start": partial(_pair, "get w/0/0", "etcdctl", "get w/0/0"),
        "import": partial(_pair, f"import {_ROWS}", "valkey-cli", "--pipe"),
        "export": partial(_pair, "export all.jsonl --all", "etcdctl", "get --prefix w/ -w json"),
        "export-zstd": partial(
            _pair, "export all.jsonl.zst --all", "etcdctl", "get --prefix w/ -w json"
        ),
        "backup": partial(_pair, "backup all.backup --force", "etcdctl", "snapshot save all.db"),
        "restore": _restore,
        "du": partial(_pair, "du --all", "valkey-cli", "--memkeys"),
        "scan-match": partial(_pair, "scan --all --match w/*/*77", "valkey-cli", "KEYS w/*/*77"),
        "copy": _copy,
        "edit": _edit,
        "fenced-put": _fenced_put,
        "locks": partial(_pair, "locks --all", "etcdctl", "lease list"),
    },
)
