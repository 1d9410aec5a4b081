"""Backs up what the survivors of a lost majority hold, without changing them.

The backup has the newest surviving copy of each partition, which is the copy that a recovery keeps.
Each partition is read at its own moment, so the backup may hold half of a transaction.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from importlib.metadata import version
from typing import Final

from kvstore.backup.file_format import BackupFooter, BackupHeader
from kvstore.backup.writer import BackupEncoder
from kvstore.client.admin.recovery.survivors import POLL_S, RecoveryCalls, Survey, SurvivingCopy
from kvstore.cluster.ids import Index, Term
from kvstore.cluster.recovery import RecoveryPlan
from kvstore.codec.backup import SectionStart, SectionVerifier
from kvstore.codec.byteslist import CodecError, checksum
from kvstore.errors import Unavailable
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb
from kvstore.net.methods import Method
from kvstore.security.access_format import decode_access

READ_COPY: Final = Method(pb.ReadCopyRequest, pb.ReadCopyResponse)
_ATTEMPTS: Final = 5
_TIMEOUT_S: Final = 120.0
"""The timeout for a page. For the first one, the node applies the rest of the partition's log."""


async def back_up_survivors(
    calls: RecoveryCalls,
    survey: Survey,
    plan: RecoveryPlan,
    writer: BackupEncoder,
    now_ms: int,
    on_progress: Callable[[str], None],
) -> BackupFooter:
    """Writes a whole backup of what `plan` would keep, with users and roles.

    Raises Unavailable if a survivor keeps failing to send its copy.
    """
    settings = survey.map.settings
    header = BackupHeader(
        survey.map.cluster_id,
        version("kvstore"),
        now_ms,
        settings.partitions,
        settings.replication_factor,
        settings.key_bytes_max,
        settings.value_bytes_max,
        has_users=True,
    )
    writer.write_header(header, decode_access(survey.report_of(plan.meta_source).access))
    await _write_partitions(calls, survey, writer, on_progress)
    return writer.finish()


async def _write_partitions(
    calls: RecoveryCalls, survey: Survey, writer: BackupEncoder, on_progress: Callable[[str], None]
) -> None:
    """Writes one section for each partition. A partition without a copy gets an empty section."""
    partitions = len(survey.map.partitions)
    for info in survey.map.partitions:
        on_progress(f"backing up partition {info.partition} of {partitions}")
        copies = survey.copies_of(info.partition)
        if not copies:
            writer.begin_section(SectionStart(info.partition, Index(0), Term(0), 0))
            writer.end_section(SectionVerifier(info.partition, partitions).end())
            continue
        for _ in range(_ATTEMPTS):
            if not (problem := await _write_copy(calls, copies[0], partitions, writer)):
                break
            await asyncio.sleep(POLL_S)
        else:
            raise Unavailable(
                f"{copies[0].node_id} did not send its copy of partition {info.partition}:"
                f" {problem}; nothing was changed"
            )


async def _write_copy(
    calls: RecoveryCalls, copy: SurvivingCopy, partitions: int, writer: BackupEncoder
) -> str | None:
    """Writes the section of one partition. Returns why it is incomplete, or None."""
    request = pb.ReadCopyRequest(partition_id=copy.partition)
    verifier = SectionVerifier(copy.partition, partitions)
    while page := await calls.call(copy.address, READ_COPY, request, _TIMEOUT_S):
        if page.checksum != checksum(page.rows):
            return "a page is damaged"
        try:
            keys, _records = verifier.add(page.rows)
        except CodecError as problem:
            return str(problem)
        if not request.copy_id:
            start = SectionStart(copy.partition, Index(page.index), Term(page.term), page.revision)
            writer.begin_section(start)
        writer.write_rows(page.rows)
        if not page.more:
            writer.end_section(verifier.end())
            return None
        request.copy_id, request.start = page.copy_id, keys[-1] + b"\0"
    return calls.problems[copy.address]
