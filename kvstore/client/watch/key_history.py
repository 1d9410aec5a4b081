"""Looks up in the history whether any of some keys has changed since a read."""

import asyncio
from collections.abc import Collection, Mapping

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.watch.feeds import feeds_of
from kvstore.client.watch.poll import check_not_rolled_back
from kvstore.client.watch.watch import AsyncWatch
from kvstore.client.watch.watch_run import WatchOptions
from kvstore.codec.tokens import WatchCursor


async def have_changed(
    core: ClientCore, keys: Collection[bytes], revisions: Mapping[int, int]
) -> bool:
    """Implements `gateway_hooks.have_changed`."""
    dispatcher, deadline_s = await core.begin(None)
    current = await feeds_of(core, dispatcher).current_revisions(revisions, deadline_s)
    check_not_rolled_back(revisions, current)
    behind = {each: at for each, at in revisions.items() if at < current[each]}
    if not behind:
        return False
    since = WatchCursor("", min(keys), max(keys) + b"\0", None, revisions=behind)
    ranges = [(key, key + b"\0") for key in keys]
    options = WatchOptions(since, previous=False, keys_only=True, timeout_s=None, ranges=ranges)
    async with AsyncWatch[bytes](core, options, None) as watch:
        change = asyncio.create_task(watch.take(1))
        end = asyncio.create_task(watch._ensure_started().catch_up(current))
        try:
            await asyncio.wait((change, end), return_when=asyncio.FIRST_COMPLETED)
            (change if change.done() else end).result()
            return change.done()
        finally:
            change.cancel()
            end.cancel()
            await asyncio.gather(change, end, return_exceptions=True)
