"""Snapshots and backups of the whole cluster.

Each is recorded as one call that reads all its keys at one moment, at the revisions that it
reports.
"""

import asyncio
from contextlib import aclosing
from typing import Final

from kvstore import AsyncClient
from kvstore.client.admin.backup import BackupRestart, snapshot_events
from kvstore.codec.backup import SectionStart, decode_rows
from kvstore.codec.record import Record, decode_record
from kvstore.errors import DeadlineExceeded
from kvstore.proof.judge.call import Feature, MixedCall
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.reads import draw_prefix

_BACKUP_S_MAX: Final = 3.0
"""A backup fails after this long. It would otherwise wait out most faults."""
_READS_MAX: Final = 3
_BETWEEN_READS_S_MEAN: Final = 0.02


async def read_snapshot(actor: Actor) -> None:
    """Takes a snapshot, and reads keys and ranges from it while other clients keep writing."""
    random, call = actor.random, MixedCall((Feature.SNAPSHOT,))
    with actor.recording(call):
        async with actor.client.snapshot() as snapshot:
            call.revisions = snapshot.revisions
            for _ in range(random.randint(1, _READS_MAX)):
                await asyncio.sleep(random.expovariate(1 / _BETWEEN_READS_S_MEAN))
                if random.random() < 0.3:
                    records = {key: await snapshot.get_record(key) for key in actor.draw_keys(3)}
                    call.accesses += actor.record_reads([], records)
                    continue
                prefix = draw_prefix(actor)
                rows = [row async for row in snapshot.scan_records(prefix=prefix)]
                if (count := await snapshot.count(prefix=prefix)) != len(rows):
                    detail = f"a snapshot counts {count} keys, and its scan has {len(rows)}"
                    raise Violation("snapshots", detail)
                call.accesses += actor.record_reads(actor.shared.keys_under(prefix), dict(rows))


async def back_up_cluster(actor: Actor) -> None:
    """Reads a backup of all partitions at one moment."""
    call = MixedCall((Feature.CLUSTER_BACKUP,))
    with actor.recording(call):
        records, call.revisions = await read_backup(actor.client, actor.shared.prefix)
        call.accesses = actor.record_reads(actor.shared.keys, records)


async def read_backup(
    client: AsyncClient, prefix: bytes
) -> tuple[dict[bytes, Record], dict[int, int]]:
    """Backs up the cluster. Returns the records with `prefix`, and each partition's revision."""
    try:
        async with asyncio.timeout(_BACKUP_S_MAX):
            return await _read_events(client, prefix)
    except TimeoutError:
        raise DeadlineExceeded(f"the backup took more than {_BACKUP_S_MAX:g} s") from None


async def _read_events(
    client: AsyncClient, prefix: bytes
) -> tuple[dict[bytes, Record], dict[int, int]]:
    records: dict[bytes, Record] = {}
    revisions: dict[int, int] = {}
    async with aclosing(snapshot_events(client._core)) as events:
        async for event in events:
            if isinstance(event, BackupRestart):
                records.clear()
            elif isinstance(event, SectionStart):
                revisions[event.partition] = event.revision
            elif isinstance(event, bytes):
                for key, stored in zip(*decode_rows(event), strict=True):
                    if key.startswith(prefix):
                        records[key] = decode_record(stored)
    return records, revisions
