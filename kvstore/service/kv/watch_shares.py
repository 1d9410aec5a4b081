"""Limits the calls that wait for changes, so that no user can take all of a node's capacity."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvstore.errors import ResourceExhausted
from kvstore.service.kv.quotas import Shares, Sized, caller_of
from kvstore.service.rpc.handlers import Context

CALL_BYTES: Final = 4 << 10
"""The request size that counts as one additional call, since a waiting request stays in memory."""


class WatchShares:
    """Limits the calls that wait for changes, with a fair share for each user, or for each
    connection if auth is off."""

    def __init__(self, calls_max: int, what: str) -> None:
        """`description` follows the number of calls in error messages, such as "watches are
        open"."""
        self._shares = Shares(calls_max)
        self._what = what

    @contextmanager
    def waiting(self, request: Sized, context: Context) -> Iterator[None]:
        """Counts an RPC against the limit during the `with` block; a large `request` counts as
        several. Raises ResourceExhausted if the caller is over its share."""
        shares, caller = self._shares, caller_of(context)
        count = 1 + request.ByteSize() // CALL_BYTES
        if count > shares.left_for(caller):
            kind = "connection" if caller == context.peer() else "user"
            raise ResourceExhausted(
                f"{shares.bytes} {self._what} on this node; the limit is {shares.bytes_max}, and "
                f"no {kind} may have more than it leaves to others"
            )
        shares.add(caller, count)
        try:
            yield
        finally:
            shares.leave(caller, count)
