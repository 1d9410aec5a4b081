"""Writes keys that are never overwritten, and checks which of them a recovery has kept."""

import asyncio
from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from kvstore import AsyncClient
from kvstore.client.consistency import Receipt
from kvstore.cluster.ids import Index, PartitionId, group_of
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash
from kvstore.errors import KVStoreError
from kvstore.operations import Put
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.node import SimulatedNode

PREFIX: Final = b"ledger/"
_THINK_S_MEAN: Final = 0.15


@dataclass(slots=True)
class LedgerWrite:
    """One put or transaction of a recovery run, and what is known about its outcome."""

    keys: list[bytes]
    disasters: int
    """How many disasters had occurred when the write began."""
    is_acknowledged: bool = False
    receipts: list[Receipt] = field(default_factory=list)
    """The receipts that give an acknowledged put's position in its log."""
    must_survive: bool = False
    """Whether a surviving node had the write, so that the recovery must keep it."""


class WriteLedger:
    """Writes unique keys during a recovery run, and checks which of them must have survived."""

    def __init__(self, partitions: int, random: Random) -> None:
        self._partitions = partitions
        self._random = random
        self.writes: Final[list[LedgerWrite]] = []
        self.disasters = 0
        self.is_paused = False
        self.highest_revision = 0
        """The highest revision that a put has returned."""

    async def keep_writing(self, client: AsyncClient[bytes]) -> None:
        """Writes puts and transactions, except while `is_paused`."""
        while True:
            await asyncio.sleep(self._random.expovariate(1 / _THINK_S_MEAN))
            if not self.is_paused:
                await self._write(client, self._random.choice((1, 1, 2, 3)))

    async def _write(self, client: AsyncClient[bytes], count: int) -> None:
        keys = [b"%s%d/%d" % (PREFIX, len(self.writes), part) for part in range(count)]
        write = LedgerWrite(keys, self.disasters)
        self.writes.append(write)
        try:
            if count == 1:
                revision = await client.put(keys[0], b"", receipts=write.receipts)
                self.highest_revision = max(self.highest_revision, revision)
            else:
                await client.transaction(then=[Put(key, b"") for key in keys])
        except KVStoreError:
            return
        write.is_acknowledged = True

    def mark_surviving_writes(self, survivors: Iterable[SimulatedNode]) -> None:
        """Sets `must_survive` on the acknowledged puts that a survivor has logged or applied."""
        for node in survivors:
            for write in self.writes:
                if write.is_acknowledged and write.receipts:
                    write.must_survive = write.must_survive or _has_write(node, write.receipts[0])

    def check_losses(self, found: Collection[bytes], at_risk: Collection[PartitionId]) -> None:
        """Checks that a recovery has lost only writes that it was allowed to lose.

        `found` has the keys that exist afterwards, and `at_risk` the partitions for which the
        recovery announced possible losses. Raises Violation.
        """
        for write in self.writes:
            missing = [key for key in write.keys if key not in found]
            may_be_lost = write.disasters < self.disasters and any(
                self._partition(key) in at_risk for key in write.keys
            )
            if missing and write.must_survive:
                raise Violation("a survivor's writes are kept", f"{missing[0]!r} is gone")
            if missing and write.is_acknowledged and not may_be_lost:
                raise Violation("losses are announced", f"{missing[0]!r} is gone, of {write}")
            if 0 < len(missing) < len(write.keys) and not may_be_lost:
                raise Violation("transactions are whole", f"{missing} is missing, of {write}")

    def outcomes(self) -> dict[str, int]:
        """Counts the writes by outcome."""
        return Counter("ok" if each.is_acknowledged else "failed" for each in self.writes)

    def _partition(self, key: bytes) -> int:
        return partition_of_hash(key_hash(key), self._partitions)


def _has_write(node: SimulatedNode, receipt: Receipt) -> bool:
    replica = node.host.replicas.get(group_of(PartitionId(receipt.partition)))
    if replica is None or replica.is_installing:
        return False
    index, log = Index(receipt.index), replica.log
    return index <= replica.core.applied or (
        index <= log.last_index() and log.term(index) == receipt.term
    )
