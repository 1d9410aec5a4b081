"""The interface that locks and registrations need from AsyncClient."""

from collections.abc import AsyncIterable, Sequence
from typing import Protocol

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.core import ClientCore
from kvstore.codec.locks import Fence
from kvstore.codec.record import Record
from kvstore.operations import Compare, Operation, TransactionResult
from kvstore.operations.arguments import UNSET, Unset


class LockClient(Protocol):
    """The AsyncClient methods that locks and registrations use. The client must have no codec."""

    _core: ClientCore
    _prefix: bytes

    def index_of(self, key: bytes) -> int:
        """Returns the highest log index that the client has seen in the partition of `key`."""

    def scan_records(
        self, *, prefix: bytes, limit: int, timeout_s: float | None
    ) -> AsyncIterable[tuple[bytes, Record]]:
        """Iterates over the first `limit` keys that start with `prefix`, with their records."""

    async def get_record(self, key: bytes, *, timeout_s: float) -> Record | None:
        """Returns the record of `key`, or None."""

    async def put(
        self, key: bytes, value: bytes, *, ttl: float, if_absent: bool = False, timeout_s: float
    ) -> int:
        """Stores `value` under `key`, and returns the revision of the write."""

    async def _renew(self, key: bytes, ttl: float, *, if_value: bytes, timeout_s: float) -> bool:
        """Sets the TTL of `key` if it has the value `if_value`. Returns whether `key` exists."""

    async def delete(self, key: bytes, *, if_value: bytes | Unset = UNSET) -> bool:
        """Deletes `key`, and returns whether it existed."""

    async def transaction(
        self,
        compare: Sequence[Compare],
        then: Sequence[Operation],
        otherwise: Sequence[Operation] = (),
        *,
        fence: Fence | None = None,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> TransactionResult:
        """Atomically runs `then` if all comparisons hold, and `otherwise` if not."""
