"""Waits until a key exists, is gone or has changed."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final, Literal, Protocol, get_args

from kvstore.client.consistency import Answer, Receipt
from kvstore.client.dispatch.core import ClientCore
from kvstore.client.watch.change import Change, ChangeKind
from kvstore.client.watch.watch import make_watch, parse_watch_arguments
from kvstore.client.watch.watch_run import HISTORY_RETRY_S
from kvstore.codec.record import Record
from kvstore.errors import ClientClosed, DeadlineExceeded, HistoryGone, InvalidArgument
from kvstore.operations.arguments import optional_revision

Until = Literal["exists", "gone", "changed"]
_TIMEOUT_PHRASES: Final = {
    "exists": "does not exist",
    "gone": "is still there",
    "changed": "has not changed",
}


class KeyReader(Protocol):
    """The part of AsyncClient that `wait_until` uses."""

    _core: ClientCore
    _prefix: bytes

    async def read(self, key: bytes | str, *, timeout_s: float) -> Answer:
        """Returns the record of `key` or None, with a receipt: the serving node and revision."""

    async def get_record(self, key: bytes | str, *, timeout_s: float) -> Record | None:
        """Returns the record of `key`, or None."""


async def wait_until(
    client: KeyReader,
    key: bytes | str,
    until: Until,
    revision: int | None,
    timeout_s: float | None,
) -> Record | None:
    """Implements `AsyncClient.wait_for`: reads the key, then watches it until `until` holds."""
    if until not in get_args(Until):
        raise InvalidArgument(f"until is {until!r}; it must be one of {get_args(Until)}")
    known = optional_revision("revision", revision)
    if known is not None and until != "changed":
        raise InvalidArgument(f"revision is {revision}; it is for until='changed' only")
    effective_timeout_s = client._core.checked_timeout_s(timeout_s)
    try:
        async with asyncio.timeout(effective_timeout_s):
            return await _wait(client, key, until, known, effective_timeout_s)
    except TimeoutError as problem:
        raise DeadlineExceeded(
            f"key {key!r} {_TIMEOUT_PHRASES[until]} after {effective_timeout_s:g} s"
        ) from problem


async def _wait(
    client: KeyReader, key: bytes | str, until: Until, known: int | None, timeout_s: float
) -> Record | None:
    last_read = await client.read(key, timeout_s=timeout_s)
    first = last_read.record
    if known is None:
        known = 0 if first is None else first.mod_revision
    while True:
        record = last_read.record
        if until == "changed":
            is_met = known != (0 if record is None else record.mod_revision)
        else:
            is_met = (record is not None) == (until == "exists")
        if is_met:
            return record
        if until == "gone" and record and first and record.create_revision > first.create_revision:
            return None  # the key was deleted and created again
        # The partition may have only just begun to keep a history, which then lacks some changes.
        with suppress(HistoryGone):
            return await _watch_until(client, key, until, last_read.receipt, timeout_s)
        await asyncio.sleep(HISTORY_RETRY_S)
        last_read = await client.read(key, timeout_s=timeout_s)


async def _watch_until(
    client: KeyReader, key: bytes | str, until: Until, receipt: Receipt, timeout_s: float
) -> Record | None:
    """Watches `key` until it exists, is gone or has changed, as `until` says.

    `receipt` describes the caller's last read of the key: the watch starts after that read's
    revision. Returns the key's record, or None if the key was deleted and `until` is "gone" or
    "changed".
    """
    since = parse_watch_arguments(client._prefix, key, None, None, None, None)
    since = replace(since, revisions={receipt.partition: receipt.revision})
    async with make_watch(client._core, client._prefix, None, since, False, False, None) as changes:
        async for change in changes:
            is_put = change.kind is ChangeKind.PUT
            if until == "gone" and not is_put:
                return None
            if until == "changed" or (until == "exists" and is_put):
                record = await client.get_record(key, timeout_s=timeout_s)
                return record or (_record_from_change(change) if until == "exists" else None)
    raise ClientClosed("the client was closed while it waited")


def _record_from_change(change: Change[bytes]) -> Record:
    """Reconstructs the record of a key that was deleted again before it could be read."""
    return Record(change.value or b"", 1, change.revision, change.revision)
