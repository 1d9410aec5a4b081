"""Names the keys whose writes each choice of a recovery would lose (cluster/branches.py)."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Final

from kvstore.client.admin.recovery.survivor_backup import READ_COPY
from kvstore.client.admin.recovery.survivors import RecoveryCalls, Survey
from kvstore.cluster.branches import Branch, Loss
from kvstore.cluster.ids import META_GROUP, PartitionId, partition_of
from kvstore.cluster.recovery import RecoveryPlan
from kvstore.codec.backup import decode_rows
from kvstore.codec.record import Record, decode_record
from kvstore.errors import KVStoreError, PermissionDenied, Unavailable
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb

SEARCH_S_MAX: Final = 60.0
"""How long the copies are compared at most, for both choices together."""
_EXAMPLES_MAX: Final = 10


@dataclass(slots=True)
class LostWrites:
    """What one choice loses."""

    nodes: list[str]
    """The nodes that have the writes."""
    partitions: list[PartitionId]
    has_users: bool
    """Whether changes of users and roles are among the writes."""
    keys: int = 0
    """The number of keys that were written or deleted only on these nodes."""
    examples: list[bytes] = field(default_factory=list)
    problem: str = ""
    """Why there may be more keys, if the comparison was not completed."""


async def find_lost_writes(
    calls: RecoveryCalls, survey: Survey, plan: RecoveryPlan, on_progress: Callable[[str], None]
) -> dict[Branch, LostWrites]:
    """Compares the copies of the two branches in `plan.losses`, and changes nothing."""
    found = {keep: _summary(survey, losses) for keep, losses in plan.losses.items()}
    # The choices take turns, so that both have examples if the time does not suffice.
    turns = zip_longest(*[[(keep, x) for x in losses] for keep, losses in plan.losses.items()])
    left = [each for turn in turns for each in turn if each and each[1].group != META_GROUP]
    problem = f"the copies are too large to compare in {SEARCH_S_MAX:g} s"
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(SEARCH_S_MAX):
                while left:
                    keep, loss = left[0]
                    on_progress(f"comparing the copies of partition {partition_of(loss.group)}")
                    await _compare(calls, survey, loss, found[keep])
                    del left[0]
    except PermissionDenied:
        problem = "naming them needs the right to read all keys"
    except KVStoreError as error:
        problem = str(error)
    for keep, _loss in left:
        found[keep].problem = problem
    return found


def _summary(survey: Survey, losses: tuple[Loss, ...]) -> LostWrites:
    groups = sorted({each.group for each in losses})
    return LostWrites(
        nodes=sorted({survey.report_of(each.dropped).node_id for each in losses}),
        partitions=[partition_of(group) for group in groups if group != META_GROUP],
        has_users=META_GROUP in groups,
    )


async def _compare(calls: RecoveryCalls, survey: Survey, loss: Loss, lost: LostWrites) -> None:
    """Adds the keys to `lost` that the dropped copy has changed since the fork."""
    partition = partition_of(loss.group)
    async with (
        aclosing(_rows(calls, survey.address_of(loss.dropped), partition)) as dropped_rows,
        aclosing(_rows(calls, survey.address_of(loss.kept), partition)) as kept_rows,
    ):
        dropped, kept = await anext(dropped_rows, None), await anext(kept_rows, None)
        while dropped or kept:
            key = min(row[0] for row in (dropped, kept) if row)
            own = dropped[1] if dropped and dropped[0] == key else None
            other = kept[1] if kept and kept[0] == key else None
            if _is_lost(own, other, loss.revision):
                lost.keys += 1
                lost.examples += [key] * (len(lost.examples) < _EXAMPLES_MAX)
            dropped = await anext(dropped_rows, None) if own else dropped
            kept = await anext(kept_rows, None) if other else kept


def _is_lost(dropped: Record | None, kept: Record | None, fork_revision: int) -> bool:
    """Returns whether the record `dropped` shows a write after the fork that `kept` lacks."""
    if dropped is not None:
        is_same = kept is not None and (kept.value, kept.version) == (
            dropped.value,
            dropped.version,
        )
        return dropped.mod_revision > fork_revision and not is_same
    # A missing key that existed at the fork was deleted, unless its TTL has ended.
    return kept is not None and kept.create_revision <= fork_revision and not kept.expiry_ms


async def _rows(
    calls: RecoveryCalls, address: str, partition: PartitionId
) -> AsyncGenerator[tuple[bytes, Record]]:
    """Yields the keys and records of a node's copy, in order. Raises KVStoreError."""
    request = pb.ReadCopyRequest(partition_id=partition)
    while page := await calls.call(address, READ_COPY, request, SEARCH_S_MAX):
        keys, records = decode_rows(page.rows)
        for key, record in zip(keys, records, strict=True):
            yield key, decode_record(record)
        if not page.more:
            return
        request.copy_id, request.start = page.copy_id, keys[-1] + b"\0"
    raise Unavailable(f"the node at {address} did not send its copy: {calls.problems[address]}")
