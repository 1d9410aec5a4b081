"""Bounds the memory and the time that one transaction spends on collections."""

import asyncio
from collections.abc import Sequence
from typing import Final

from kvstore.gateways.redis.tree.errors import BudgetExceeded

PAGE_BYTES_MAX: Final = 256 << 20
"""The limit on the pages that a transaction reads and writes, which it keeps in memory."""
VISITED_BYTES_MAX: Final = 512 << 20
"""The limit on the entries that a transaction visits, counting repeated visits."""
_ENTRY_BYTES: Final = 32
_CALL_BYTES: Final = 256
_BYTES_PER_TURN: Final = 128 << 10


class WorkBudget:
    """Limits the memory and time that one transaction spends on Redis collections.

    Its methods raise BudgetExceeded beyond the limits.
    """

    def __init__(self) -> None:
        self.page_bytes = 0
        """The size of the pages in memory."""
        self._visited_bytes = 0

    def charge_page(self, size: int) -> None:
        """Counts a page of `size` bytes that the transaction keeps in memory against the limit."""
        self.page_bytes += size
        if self.page_bytes > PAGE_BYTES_MAX:
            raise _budget_error(f"needs more than {PAGE_BYTES_MAX >> 20} MiB of pages")

    async def charge_entries(self, entries: Sequence[bytes]) -> None:
        """Charges the command for reading `entries`; periodically yields to other connections."""
        turn = self._visited_bytes // _BYTES_PER_TURN
        self._visited_bytes += _CALL_BYTES + _ENTRY_BYTES * len(entries) + sum(map(len, entries))
        if self._visited_bytes > VISITED_BYTES_MAX:
            raise _budget_error(f"looks at more than {VISITED_BYTES_MAX >> 20} MiB of members")
        if self._visited_bytes // _BYTES_PER_TURN != turn:
            await asyncio.sleep(0)


def _budget_error(problem: str) -> BudgetExceeded:
    return BudgetExceeded(
        f"the command or transaction {problem}; nothing was applied. Work on smaller ranges, or "
        "use HSCAN, SSCAN or ZSCAN"
    )
