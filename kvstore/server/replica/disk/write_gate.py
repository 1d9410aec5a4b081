"""Holds back a leader's writes until their records are cached, and only then lets them be proposed.

A linearizable read waits until the leader has applied all committed entries. If these had yet to
read their records from a slow disk, even a get of a cached key would wait for the disk. A write
that waits outside the log delays only later writes, and can still be refused as not applied.

A bulk write may wait for seconds, so the small writes of other clients overtake it. Otherwise a
lock would expire while its renewal waits. The writes of one client keep their order.

Followers read ahead when they apply (read_ahead.py), and so does the leader for records that have
dropped out of its cache again.
"""

import contextlib
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.codec.command import Command, decode_command, kinds_of, reads_keys
from kvstore.codec.steps import keys_of
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.bulk_writes import let_small_writes_overtake
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.disk.prefetch import Prefetch, Prefetcher
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import WriteRequest
from kvstore.server.storage.apply.applier import needs_only_headers
from kvstore.server.storage.apply.cold_reads import uncached_records
from kvstore.server.storage.state.partition_state import PartitionState

_KEYS_TOGETHER: Final = 512
"""The keys of waiting writes are read together, until there are this many. The records of more
might drop out of the cache again before their writes are applied."""
_SMALL_BYTES_MAX: Final = 2048
"""A write with a longer command is a bulk write."""


class WriteGate:
    """Has threads read the records that the waiting writes of a leader replace or check."""

    def __init__(
        self,
        shared: HostContext,
        prefetcher: Prefetcher,
        checks_ttls: Callable[[Replica], bool],
    ) -> None:
        """`checks_ttls` returns whether the leader reads a command's records to propose it."""
        self._engine = shared.stores.engine
        self._headers = shared.stores.headers
        self._scheduler = shared.scheduler
        self._prefetcher = prefetcher
        self._checks_ttls = checks_ttls

    def holds(self, replica: Replica) -> bool:
        """Returns whether the first of the waiting writes of `replica` must wait for the disk.

        If so, a round is scheduled once its records are cached.
        """
        state, first = replica.state, replica.waiting_writes[0]
        if state is None or first.is_prefetched:
            return False
        if not first.waits_for_disk and (self._engine.is_disk_slow or self._checks_ttls(replica)):
            self._read_ahead(state, replica.waiting_writes)
        return first.waits_for_disk

    def let_small_writes_overtake(self, replica: Replica) -> bool:
        """Moves small writes ahead of a bulk write that waits for the disk. Returns whether any
        have moved."""
        waiting = replica.waiting_writes
        return waiting[0].waits_for_disk and let_small_writes_overtake(waiting, _SMALL_BYTES_MAX)

    def _read_ahead(self, state: PartitionState, waiting: deque[WriteRequest]) -> None:
        writes, commands = _first_writes(waiting)
        # A TTL may pass during the wait, and the leader would then read whole records.
        may_check_ttls = not state.expiries.is_empty and any(
            reads_keys(each.command) for each in writes
        )
        on_cached: Callable[[list[bytes]], None] | None = None
        if not may_check_ttls and needs_only_headers(state, commands):
            keys = [state.data_prefix + key for command in commands for key in command.keys]
            cold = self._engine.uncached(b"", self._headers.missing(keys))
            on_cached = self._keep_headers
        else:
            cold = uncached_records(state, commands)
        for write in writes:
            write.waits_for_disk, write.is_prefetched = bool(cold), not cold
        if cold:
            self._prefetcher.start(
                Prefetch(
                    cold,
                    partial(self._resume, writes),
                    lambda: not all(each.is_settled for each in writes),
                    on_cached=on_cached,
                )
            )

    def _keep_headers(self, keys: list[bytes]) -> None:
        with contextlib.suppress(ResourceExhausted):  # the applier retries
            self._headers.read(self._engine, self._headers.load(keys))
        self._headers.trim()

    def _resume(self, writes: list[WriteRequest], _count: int) -> None:
        for write in writes:
            write.waits_for_disk, write.is_prefetched = False, True
        self._scheduler.schedule()


def _is_small(write: WriteRequest) -> bool:
    return len(write.command) <= _SMALL_BYTES_MAX


def _first_writes(waiting: deque[WriteRequest]) -> tuple[list[WriteRequest], list[Command]]:
    """Returns writes from among the first _KEYS_TOGETHER waiting keys, and their commands.

    Like the first write, they are all small or all bulk writes, and none has been read ahead.
    """
    is_small = _is_small(waiting[0])
    writes: list[WriteRequest] = []
    commands: list[Command] = []
    keys = 0
    for write in waiting:
        if write.is_settled:
            continue
        if _is_small(write) != is_small or write.waits_for_disk or write.is_prefetched:
            keys += len(kinds_of(write.command))
        else:
            writes.append(write)
            commands.append(decode_command(write.command))
            keys += len(keys_of(commands[-1]))
        if keys >= _KEYS_TOGETHER:
            break
    return writes, commands
