"""Watches on real nodes neither miss nor repeat a change, whichever nodes die."""

import asyncio
from collections.abc import Callable
from contextlib import suppress

import pytest

from kvstore import AsyncClient, AsyncWatch, Change, ChangeKind, LocalCluster, OutcomeUnknown

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

NODES = ("n1", "n2", "n3")
KEYS = [f"surviving/{number}" for number in range(40)]
PAUSE_S = 0.05
"""Each writer's pause between writes. It leaves CPU time for nodes that are starting."""


class Log:
    """The changes that one watch delivered, in order within each partition."""

    def __init__(self) -> None:
        self.revisions: dict[int, list[int]] = {}
        self.values: dict[bytes, bytes | None] = {}

    def take(self, change: Change) -> None:
        revisions = self.revisions.setdefault(change.partition, [])
        if not change.is_snapshot:
            assert not revisions or change.revision > revisions[-1]
            revisions.append(change.revision)
        self.values[change.key] = change.value


async def read(changes: AsyncWatch, log: Log, is_over: Callable[[], bool]) -> None:
    while not is_over():
        for change in await changes.take(wait_s=0.1):
            log.take(change)


async def read_in_parts(
    kv: AsyncClient, log: Log, cursor: str, is_over: Callable[[], bool]
) -> None:
    """Reopens the watch from its cursor after each batch, like a program that keeps restarting."""
    while not is_over():
        async with kv.watch(cursor=cursor) as changes:
            for change in await changes.take(20, wait_s=0.1):
                log.take(change)
            cursor = changes.cursor


async def write(
    kv: AsyncClient, key: str, acknowledged: dict[str, set[int]], is_enough: asyncio.Event
) -> None:
    number = 0
    while not is_enough.is_set():
        number += 1
        with suppress(OutcomeUnknown):
            acknowledged[key].add(await kv.put(key, str(number)))
        await asyncio.sleep(PAUSE_S)


async def test_watches_miss_nothing_while_nodes_die(cluster: LocalCluster) -> None:
    async with AsyncClient(cluster.endpoints, timeout_s=30) as kv:
        acknowledged: dict[str, set[int]] = {key: set() for key in KEYS}
        whole, parts, mirror = Log(), Log(), Log()
        async with (
            kv.watch(prefix="surviving/") as changes,
            kv.snapshot_and_watch(prefix="surviving/") as all_there_is,
        ):
            is_enough = asyncio.Event()
            writers = [asyncio.create_task(write(kv, key, acknowledged, is_enough)) for key in KEYS]

            def is_over() -> bool:
                return all(each.done() for each in writers) and (
                    whole.values == parts.values == mirror.values == final
                )

            final: dict[bytes, bytes] = {}
            readers = [
                asyncio.create_task(read(changes, whole, is_over)),
                asyncio.create_task(read(all_there_is, mirror, is_over)),
                asyncio.create_task(read_in_parts(kv, parts, changes.cursor, is_over)),
            ]
            for node in NODES:
                await asyncio.sleep(1)
                await asyncio.to_thread(cluster.kill, node)
                await asyncio.sleep(1)
                await asyncio.to_thread(cluster.start, node)
            is_enough.set()
            await asyncio.gather(*writers)
            final.update(await kv.get_many(KEYS))
            async with asyncio.timeout(120):  # the backlog grows with the machine's load
                await asyncio.gather(*readers)
        assert whole.revisions == parts.revisions
        for key in KEYS:
            partition = (await kv.locate(key)).partition
            assert acknowledged[key] <= set(whole.revisions[partition])
        assert await kv.delete_range(prefix="surviving/") == len(KEYS)


async def test_a_watch_resumes_after_the_whole_cluster_restarts(cluster: LocalCluster) -> None:
    async with AsyncClient(cluster.endpoints, timeout_s=60) as kv:
        async with kv.watch("restarted") as changes:
            for act in (cluster.stop, cluster.start):
                await asyncio.gather(*(asyncio.to_thread(act, node) for node in NODES))
            await kv.put("restarted", "v")
            async with asyncio.timeout(10):
                change = await anext(changes)
        assert (change.kind, change.value) == (ChangeKind.PUT, b"v")
        await kv.delete("restarted")
