"""Confirms the reads of a large transaction that writes nothing, against a cluster snapshot.

If a snapshot shows everything as the transaction has read it, the transaction takes effect at the
moment of that snapshot. Unlike a commit, this locks no key.
"""

from asyncio import get_running_loop
from collections.abc import Sequence
from itertools import starmap
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.outcomes import gather_all
from kvstore.client.snapshot.coordinator import take_snapshot
from kvstore.client.snapshot.views import KEYS_AT_ONCE, SnapshotViews
from kvstore.client.txn.commit.parts import TxnPart, TxnParts, fits_log_entries
from kvstore.client.txn.commit.two_phase import changed_key_error, changed_range_error
from kvstore.client.txn.pacing import RequestWindow, TxnDeadline, slices_of
from kvstore.client.txn.range_reads import PAGE_BYTES_MAX, PAGE_KEYS_MAX
from kvstore.client.values import record_of
from kvstore.cluster.ids import PartitionId
from kvstore.codec.scan import Scan
from kvstore.codec.transaction import Comparison, RangeCheck
from kvstore.errors import DiskFull, ResourceExhausted, SnapshotExpired, Unavailable
from kvstore.operations.arguments import TIMEOUT_S_MAX

_WAIT_S_MAX: Final = 1.0
"""How long a transaction waits for a snapshot if a commit could confirm its reads, too."""


async def confirm_in_snapshot(
    core: ClientCore, parts: TxnParts, deadline: TxnDeadline, prefix: bytes
) -> bool:
    """Raises TransactionConflict unless all conditions of `parts` hold in a new snapshot.

    Snapshots are rate-limited, and need all partitions. Returns False if none is available soon and
    each part fits into a log entry, so that the caller can commit the parts instead.
    """
    dispatcher = (await core.begin(None))[0]
    loop = dispatcher.loop
    timeout_s = max(0.001, deadline.of_request(loop) - loop.time())
    can_commit = fits_log_entries(parts, dispatcher.cluster.limits)
    try:
        if can_commit:
            views = await take_snapshot(core, min(timeout_s / 2, _WAIT_S_MAX))
        else:
            spare_s = max(0.0, deadline.end_s - loop.time() - timeout_s)
            views = await take_snapshot(core, min(timeout_s, TIMEOUT_S_MAX), extra_wait_s=spare_s)
        try:
            await _check_parts(views, parts, deadline, prefix)
        finally:
            await views.close()
    except (ResourceExhausted, SnapshotExpired, Unavailable) as problem:
        if can_commit:
            return False
        if isinstance(problem, DiskFull):
            raise
        raise Unavailable(
            f"the reads of the transaction could not be confirmed: {problem}"
        ) from problem
    return True


async def _check_parts(
    views: SnapshotViews, parts: TxnParts, deadline: TxnDeadline, prefix: bytes
) -> None:
    loop, window = get_running_loop(), RequestWindow()

    async def check_part(partition: PartitionId, part: TxnPart) -> None:
        for some in slices_of(part.comparisons, KEYS_AT_ONCE):
            async with window.room_for(len(some), 0):
                key = await _changed_key(views, partition, some, deadline.of_request(loop))
            if key is not None:
                raise changed_key_error(key.removeprefix(prefix))
        for check, size in zip(part.ranges, part.range_sizes, strict=True):
            async with window.room_for(check.count, size):
                if not await _is_unchanged(views, partition, check, deadline.of_request(loop)):
                    raise changed_range_error(check.start.removeprefix(prefix))

    await gather_all(starmap(check_part, parts.items()))


async def _changed_key(
    views: SnapshotViews, partition: PartitionId, checks: Sequence[Comparison], deadline_s: float
) -> bytes | None:
    records = await views.records(partition, [each.key for each in checks], deadline_s)
    for check, stored in zip(checks, records, strict=True):
        if not check.holds_for(None if stored is None else record_of(check.key, stored)):
            return check.key
    return None


async def _is_unchanged(
    views: SnapshotViews, partition: PartitionId, check: RangeCheck, deadline_s: float
) -> bool:
    start, count, highest = check.start, 0, 0
    while count <= check.count and highest <= check.revision:
        scan = Scan(start, check.optional_end, PAGE_KEYS_MAX, PAGE_BYTES_MAX)
        page = await views.page(partition, scan, deadline_s)
        for key, stored in zip(page.keys, page.records, strict=True):
            count, highest = count + 1, max(highest, record_of(key, stored).mod_revision)
        if not page.more:
            break
        start = page.keys[-1] + b"\0"
    return (count, highest) == (check.count, check.revision)
