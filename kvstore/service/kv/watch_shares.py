"""Limits the calls that wait for changes, so that no user can take all of a node's capacity."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvstore.errors import ResourceExhausted
from kvstore.service.kv.quotas import FairShareBudget, SizedMessage, quota_owner
from kvstore.service.rpc.handlers import Context

CALL_BYTES: Final = 4 << 10
"""The request size that counts as one additional call, since a waiting request stays in memory."""


class WatchLimiter:
    """Limits the number of RPCs that are waiting for changes.

    Each user gets a fair share of the limit. If authentication is off, each connection
    does.
    """

    def __init__(self, calls_max: int, description: str) -> None:
        """Creates a limiter that admits at most `calls_max` calls at a time.

        `description` is the text after the count in error messages, such as "watches are open"
        in "100 watches are open".
        """
        self._budget = FairShareBudget(calls_max)
        self._description = description

    @contextmanager
    def waiting(self, request: SizedMessage, context: Context) -> Iterator[None]:
        """Counts an RPC against the limit during the `with` block; a large `request` counts as
        several. Raises ResourceExhausted if the caller is over its share."""
        budget, caller = self._budget, quota_owner(context)
        count = 1 + request.ByteSize() // CALL_BYTES
        if count > budget.left_for(caller):
            kind = "connection" if caller == context.peer() else "user"
            raise ResourceExhausted(
                f"{budget.bytes} {self._description} on this node; the limit is"
                f" {budget.bytes_max}, and no {kind} may have more than it leaves to others"
            )
        budget.charge(caller, count)
        try:
            yield
        finally:
            budget.release(caller, count)
