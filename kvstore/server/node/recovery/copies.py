"""What an operator can learn of a node's replicas before a recovery: their age, and their data."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Final

from kvstore.cluster.ids import GroupId, Index, PartitionId, group_of
from kvstore.codec.backup import CHUNK_BYTES, encode_rows
from kvstore.codec.byteslist import checksum
from kvstore.codec.record import with_time_left
from kvstore.codec.scan import Scan
from kvstore.errors import InvalidArgument, ResourceExhausted, ScanExpired
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb
from kvstore.server.node.recovery.resolves import committed_intents, resolves
from kvstore.server.replica.host import Host
from kvstore.server.replica.log.downtime import GRACE_MS
from kvstore.server.replica.replica import Replica
from kvstore.server.service.rpc.handlers import Context
from kvstore.server.storage.apply.applier import apply_batch
from kvstore.server.storage.engine.keys import generation_key, replica_prefix
from kvstore.server.storage.engine.overlay import OverlayEngine
from kvstore.server.storage.state.partition_state import PartitionState

_SAMPLE_TICKS: Final = 10
_PAGE_KEYS_MAX: Final = 4096
_STEP_BYTES: Final = 64 << 10
"""The log entries that are applied in one turn of the event loop."""
_UNAPPLIED_BYTES_MAX: Final = 256 << 20
"""The most memory for the effects of entries that the replica has not applied."""
_IDLE_S_MAX: Final = 30.0
"""An open copy keeps deleted data on disk, so it is closed after this long without a request."""
_CLOSED: Final = "the node has closed its copy of the partition, or the copy has changed"


class CopyAges:
    """Tracks when each replica was last in contact with a leader."""

    def __init__(self, host: Host, now_s: Callable[[], float]) -> None:
        self._host = host
        self._now_s = now_s
        self._contact_s: dict[GroupId, float] = {}

    def tick(self) -> None:
        """Notes the replicas that lead, or whose leader responds."""
        host = self._host
        if host.ticks % _SAMPLE_TICKS == 0:
            now_s = self._now_s()
            for group, replica in host.replicas.items():
                leader = replica.leader
                if leader is not None and (replica.is_leader or host.contacts.is_alive(leader)):
                    self._contact_s[group] = now_s

    def age_s(self, group: GroupId) -> float | None:
        """Returns the time since the last contact, or None if there was none since the start."""
        contact_s = self._contact_s.get(group)
        return None if contact_s is None else self._now_s() - contact_s


class CopyReader:
    """Serves Recovery.ReadCopy: a partition as a recovery would keep it, without any leader.

    A replica without a majority cannot apply the end of its log, which after a crash may hold many
    acknowledged writes. The reader applies these entries in memory.
    """

    def __init__(
        self,
        replicas: Mapping[GroupId, Replica],
        random: Random,
        estimate_ms: Callable[[GroupId], int],
        commits: Iterable[pb.TransactionPart] = (),
    ) -> None:
        """`estimate_ms` returns what a partition's clock would show if it had not stopped.

        `commits` names the parts of prepared transactions that the copies must contain.
        """
        self._committed = committed_intents(commits)
        self._estimate_ms = estimate_ms
        self._replicas = replicas
        self._random = random
        self._copy_id = 0
        self._state: PartitionState | None = None
        self._timer: asyncio.TimerHandle | None = None

    async def read_copy(
        self, request: pb.ReadCopyRequest, _context: Context
    ) -> pb.ReadCopyResponse:
        """Returns one page of a partition. Opening a copy closes the previous one."""
        group = group_of(PartitionId(request.partition_id))
        copy_id = request.copy_id or await self._open(group)
        state = self._require_open(copy_id)
        if state.group != group:
            raise ScanExpired(_CLOSED)
        view = state.view()
        page = view.scan(Scan(request.start, None, _PAGE_KEYS_MAX, CHUNK_BYTES))
        view.close()
        # A backup ages from the moment it is taken, so the downtime until then must count here.
        clock_ms = max(state.clock_ms, self._estimate_ms(group) - GRACE_MS)
        rows = encode_rows(page.keys, [with_time_left(each, clock_ms) for each in page.records])
        if not page.more:
            self.close()
        return pb.ReadCopyResponse(
            copy_id=copy_id,
            index=state.applied_index,
            term=state.term,
            revision=state.revision,
            rows=rows,
            checksum=checksum(rows),
            more=page.more,
        )

    def close(self) -> None:
        """Closes the open copy, if any. Must be called before the engine is closed."""
        if self._timer is not None:
            self._timer.cancel()
        if self._state is not None:
            self._state.engine.close()
        self._copy_id, self._state = 0, None

    def _require_open(self, copy_id: int) -> PartitionState:
        """Returns the open copy, and postpones its expiry. Raises ScanExpired if it is closed."""
        if self._state is None or copy_id != self._copy_id:
            raise ScanExpired(_CLOSED)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(_IDLE_S_MAX, self.close)
        return self._state

    async def _open(self, group: GroupId) -> int:
        """Opens a copy of the replica of `group` with its whole log applied, and returns its id."""
        replica = self._replicas.get(group)
        if replica is None or replica.state is None:
            raise InvalidArgument("this node has no copy of the partition")
        self.close()
        self._state = _copy_of(replica.state)
        copy_id = self._copy_id = self._random.getrandbits(64) or 1
        log, (last, term) = replica.log, replica.log.last_index_and_term()
        while (state := self._require_open(copy_id)).applied_index < last:
            first = Index(state.applied_index + 1)
            # A replica that has a leader may compact or replace entries meanwhile.
            if first < log.first_index() or last > log.last_index() or log.term(last) != term:
                raise ScanExpired(_CLOSED)
            entries = list(log.entries(first, Index(last + 1), _STEP_BYTES))
            apply_batch(state.engine, [(state, entries)])
            if state.engine.approximate_bytes() > _UNAPPLIED_BYTES_MAX:
                self.close()
                raise ResourceExhausted(
                    "the replica has too many unapplied writes to show them: copy the node's data"
                    " directory instead"
                )
            await asyncio.sleep(0)
        for entry in resolves(state, self._committed):
            apply_batch(self._require_open(copy_id).engine, [(state, [entry])])
            await asyncio.sleep(0)
        return copy_id


def _copy_of(state: PartitionState) -> PartitionState:
    """Returns a copy of `state` that can be changed without affecting the replica."""
    group, engine = state.group, state.engine
    start, end = replica_prefix(group, 0), replica_prefix(GroupId(group + 1), 0)
    overlay = OverlayEngine(engine.view(start, end), start, end)
    batch, key = overlay.new_batch(), generation_key(group)
    for stored in filter(None, engine.get_many([key])):
        batch.put(key, stored)
    overlay.write(batch)
    return PartitionState(overlay, group, state.sessions_max)
