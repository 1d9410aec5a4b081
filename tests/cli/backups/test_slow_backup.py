"""A key of a slow backup expires when it would have expired in its cluster."""

import io
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupEncoder
from kvstore.cli.backups import backup_jobs
from kvstore.client.admin.backup import BackupRestart, PartitionRestart
from kvstore.codec.backup import SectionStart, SectionVerifier, encode_rows
from kvstore.codec.record import encode_record, record_expiry_ms
from kvstore.codec.routing import partition_for

SESSIONS = sorted(b"session/%d" % number for number in range(8))
END_MS = 300_000


class SlowCluster:
    """Two partitions, each of which takes 10 s to read. The first attempt fails at the second."""

    def __init__(self) -> None:
        self.now_ms, self._core = 1000, None

    async def cluster_map(self):
        limits = {"key_bytes_max": 100, "value_bytes_max": 100}
        settings = SimpleNamespace(partitions=2, replication_factor=1, **limits)
        return SimpleNamespace(cluster_id="c1", settings=settings)

    def _section(self, partition: int, at_ms: int):
        keys = [key for key in (b"lasting", *SESSIONS) if partition_for(key, 2) == partition]
        records = [encode_record(b"v", 1, 1, 1, (END_MS - at_ms) * (k in SESSIONS)) for k in keys]
        tally = SectionVerifier(partition, 2)
        tally.add(rows := encode_rows(keys, records))
        yield SectionStart(partition, 1, 1, 1)
        self.now_ms += 10_000
        yield from (rows, tally.end())

    async def backup(self, partition: int):
        if partition == 1:
            for event in [*self._section(1, self.now_ms)][:2]:
                yield event
            yield PartitionRestart("a leader has failed")
        for event in self._section(partition, self.now_ms):
            yield event

    async def snapshot_events(self, _core):
        for event in self._section(0, self.now_ms):
            yield event
        yield BackupRestart("a leader has failed")
        at_ms = self.now_ms
        for partition in (0, 1):
            for event in self._section(partition, at_ms):
                yield event


@pytest.mark.parametrize("per_partition", [True, False])
async def test_ttls_count_from_the_time_in_the_header(monkeypatch, tmp_path, per_partition):
    cluster, file = SlowCluster(), io.BytesIO()
    clock = SimpleNamespace(
        time_ns=lambda: cluster.now_ms * 1_000_000, monotonic=lambda: cluster.now_ms / 1000
    )
    monkeypatch.setattr(backup_jobs, "time", clock)
    monkeypatch.setattr(backup_jobs, "snapshot_events", cluster.snapshot_events)
    monkeypatch.setattr(backup_jobs, "_export_users", AsyncMock(return_value=None))
    encoder = BackupEncoder(file, tmp_path)
    header, _footer = await backup_jobs.write_backup(cluster, encoder, per_partition=per_partition)
    chunks = BackupReader(io.BytesIO(file.getvalue()), "file").chunks()
    ttls_ms = {key: record_expiry_ms(record) for chunk in chunks for key, record in chunk}
    assert ttls_ms == {b"lasting": 0, **dict.fromkeys(SESSIONS, END_MS - header.taken_ms)}
