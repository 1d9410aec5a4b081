"""Times `kvstore history` and `get --at` on a day of increments, beside `restore --check`.

The backup is written directly, with one base and an increment for each second. That is the worst
case: a running backup of so little data would write a base every hour.
"""

import argparse
import io
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from random import Random
from statistics import median
from typing import Final

from benchmarks.support.machine import machine_info
from benchmarks.support.report import markdown_table, write_report
from kvstore.backup.file_format import BackupHeader
from kvstore.backup.increment_file import IncrementWriter, StoredMark
from kvstore.backup.writer import BackupEncoder
from kvstore.cluster.ids import Index, PartitionId, Term
from kvstore.codec.backup import SectionStart, SectionVerifier, encode_rows
from kvstore.codec.record import encode_record
from kvstore.datatools.archive.head import HEAD, Head
from kvstore.datatools.archive.names import Base, Increment, format_time

_PARTITIONS: Final = 16
_START_MS: Final = 1_700_000_000_000


def main(arguments: Sequence[str]) -> None:
    """Runs the commands in shuffled order, and reports the medians."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks history", description=__doc__)
    parser.add_argument("--files", type=int, default=86_400, help="the number of increments")
    parser.add_argument("--rows", type=int, default=10, help="changed keys in each increment")
    parser.add_argument("--runs", type=int, default=3, help="runs of each command")
    args = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as folder:
        end = format_time(_write_backup(Path(folder), args.files, args.rows))
        commands = {
            "restore --check": ["restore", folder, "--check"],
            "the last change of a key": ["history", "config", "--limit=1"],
            "all changes of a key": ["history", "config"],
            "a summary of a tenth of the keys": ["history", "--prefix=user/1/", "--summary"],
            "a summary of all keys": ["history", "--all", "--summary"],
            "get --at, changed a minute earlier": ["get", "config", "--at", end],
            "get --at, changed a day earlier": ["get", "cold", "--at", end],
        }
        runs: dict[str, list[tuple[float, float]]] = {name: [] for name in commands}
        for seed in range(args.runs):
            for name in Random(seed).sample(list(commands), len(commands)):
                runs[name].append(_measure(commands[name], folder))
    checks = runs["restore --check"]
    rows = [
        (
            name,
            f"{median(seconds for seconds, _ in found):.1f}",
            f"{median(a[0] / b[0] for a, b in zip(found, checks, strict=True)):.2f}",
            f"{max(mib for _, mib in found):.0f}",
        )
        for name, found in runs.items()
    ]
    table = markdown_table(("command", "seconds", "relative to the check", "MiB"), rows)
    write_report(
        "history", "A day of history", machine_info(Path(folder).parent) | vars(args), table
    )


def _measure(words: list[str], backup: str) -> tuple[float, float]:
    """Runs a command, and returns its duration in seconds and its peak memory in MiB."""
    began_s = time.monotonic()
    with subprocess.Popen(
        [sys.executable, "-m", "kvstore", *words],
        env=os.environ | {"KVSTORE_BACKUP": backup},
        stdout=subprocess.DEVNULL,
    ) as process:
        _pid, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"kvstore {' '.join(words)} has failed")
    return time.monotonic() - began_s, usage.ru_maxrss / 1024


def _write_backup(folder: Path, files: int, rows: int) -> int:
    """Writes a continuous backup, and returns the time of its last mark."""
    random, follows = Random(1), ""
    special = {2: [b"config", b"cold"], files - 60: [b"config"]}
    for number in range(1, files + 1):
        time_ms, file = _START_MS + 1000 * number, io.BytesIO()
        mark = StoredMark(
            "c", 0, (number,) * _PARTITIONS, (time_ms,) * _PARTITIONS, time_ms, follows
        )
        keys = [b"user/%d/%d" % (each % 10, each) for each in random.sample(range(100_000), rows)]
        writer = IncrementWriter(file, mark)
        writer.add(
            (key, encode_record(random.randbytes(100), number, 1, number))
            for key in keys + special.get(number, [])
        )
        writer.finish()
        name, follows = Increment(number, 1, time_ms, file.tell()).name, mark.fingerprint
        _store(folder / name, file.getvalue())
    base = _empty_base(folder)
    _store(folder / Base(1, 1, 0, _START_MS + 1000, len(base)).name, base)
    _store(folder / HEAD, Head("c", 1, increment=name, confirmed_ms=time_ms).encode())
    return time_ms


def _empty_base(folder: Path) -> bytes:
    encoder = BackupEncoder(file := io.BytesIO(), folder)
    limits = 4096, 1 << 20
    encoder.write_header(BackupHeader("c", "", _START_MS, _PARTITIONS, 3, *limits, has_clocks=True))
    encoder.write_clocks([_START_MS] * _PARTITIONS)
    for partition in map(PartitionId, range(_PARTITIONS)):
        tally, no_rows = SectionVerifier(partition, _PARTITIONS), encode_rows([], [])
        tally.add(no_rows)
        encoder.begin_section(SectionStart(partition, Index(0), Term(0), 0))
        encoder.write_rows(no_rows)
        encoder.end_section(tally.end())
    encoder.finish()
    return file.getvalue()


def _store(path: Path, data: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
