"""Deletes the pages that no collection refers to any more.

Any number of gateways may sweep at the same time, and a sweep may be interrupted at any point.
Restores and mirrors bring deleted collections back, so each delete is part of a transaction that
checks again that the pages are unused.
"""

import asyncio
import itertools
import math
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import Final

import structlog

from kvstore import (
    AsyncClient,
    AsyncTransaction,
    KVStoreError,
    PermissionDenied,
    ReadOnly,
    Record,
    TransactionConflict,
    Unauthenticated,
)
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.layout import ValueType, unpack_value
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.core.sweep_plan import CHECKS_PER_HINT, DatabasePlan
from kvstore.gateways.redis.tree import layout
from kvstore.gateways.redis.tree.errors import UnreadableCollection
from kvstore.gateways.redis.tree.root import decode_root

PAUSE_S: Final = 5.0
ROUNDS_PER_VISIT: Final = 12
"""Every this many rounds, all databases are visited, not only those with known work."""
CHECKS_PER_VISIT: Final = 256
"""How many live collections such a visit checks. That is all the work of an idle gateway."""
MIRROR_STATE_NAME: Final = b".kvstore-mirror"
"""Appended to a mirror's prefix, this is the key of the mirror's state in the target cluster."""
_PAUSE_FACTOR: Final = 4
"""The pause lasts at least this many times as long as the round has spent on live collections."""
SEARCHED_PER_S: Final = 10_000
"""Searches for the keys of blind writes read at most this many registry entries, on average."""
_ENTRIES_PER_BATCH: Final = 2048
_ROOTS_PER_READ: Final = 256
_STEPS_AT_ONCE: Final = 8
_LIVE_PAGES_TO_SKIP: Final = 256
"""A scan for the pages of deleted collections starts anew after this many other pages in a row."""
_DELETES_PER_STEP: Final = 256

_Check = Callable[[AsyncTransaction], Awaitable[bool]]

_log: Final = structlog.get_logger("kvstore.redis")


async def sweep_forever(store: UserStore) -> None:
    """Keeps deleting unused pages of collections, in all databases that the user may write.

    Runs until it is cancelled.
    """
    plans, refused = store.sweep_plans, set[bytes]()
    for number in itertools.count():
        pause_s, visits_all = 0.0, number % ROUNDS_PER_VISIT == 0
        for database in (store.key(each, b"") for each in store.layout.databases):
            plan, rights = plans[database], store.rights
            if not (rights.may_read_all(database) and rights.may_write_all(database)):
                continue
            if plan.is_being_swept or not (
                visits_all or (plan.is_due() and database not in refused)
            ):
                continue
            if visits_all:
                plan.budget = max(plan.budget, CHECKS_PER_VISIT)
                plan.due_s = 0.0  # another gateway may have left a garbage list
            visit = _DatabaseSweep(store.client, database, plan)
            refused.add(database)
            try:
                with suppress(PermissionDenied, Unauthenticated, ReadOnly):
                    if await visit.run():
                        refused.discard(database)
            except KVStoreError as error:
                _log.warning("sweep failed", database=database, error=str(error))
                refused.discard(database)
            pause_s += _PAUSE_FACTOR * visit.checking_s
        await asyncio.sleep(max(PAUSE_S, pause_s))


async def sweep(kv: AsyncClient, database: bytes) -> None:
    """Deletes all unused pages in one database."""
    await _DatabaseSweep(kv, database, DatabasePlan()).run()


class _MirrorTarget(Exception):
    """A mirror writes to the database. The argument is the key of the mirror's state.

    A mirror delivers keys in any order, so pages that look unused may belong to a collection whose
    root has yet to arrive.
    """


class _DatabaseSweep:
    """One visit to a database: its suspects, a stretch of its registry, and its garbage lists."""

    def __init__(self, kv: AsyncClient, database: bytes, plan: DatabasePlan) -> None:
        self.checking_s = 0.0
        """The time that the walk has spent on finding that collections are in use."""
        self._kv = kv
        self._database = database
        self._plan = plan
        self._recovery = 0
        """The revision at which the cluster continued after its last recovery, or 0."""
        self._state_keys: list[bytes] | None = None
        """The keys that would hold a mirror's state, as far as the user may read them."""

    async def run(self) -> bool:
        """Deletes unused pages. Returns False if it may not, because a mirror writes them."""
        plan = self._plan
        plan.is_being_swept = True
        try:
            self._recovery = (await self._kv.cluster_map()).recovery_index
            if plan.needs_full_walk or plan.recovery != self._recovery:
                plan.position, plan.budget, plan.due_s = b"", math.inf, 0.0
                plan.needs_full_walk, plan.recovery = False, self._recovery
            if plan.needs_search():
                await self._search_registry()
            expects_garbage = plan.expects_garbage()
            await self._check_suspects()
            if (expects_garbage or plan.budget > 0) and await self._has_entries():
                await self._walk()
                if expects_garbage:
                    await self._sweep_garbage_lists()
            else:
                plan.budget = 0
        except _MirrorTarget as found:
            if not plan.has_logged_mirror:
                state_key, plan.has_logged_mirror = found.args[0], True
                _log.info(
                    "a mirror's target is not swept", database=self._database, state_key=state_key
                )
            return False
        except KVStoreError:
            plan.due_s = 0.0
            raise
        finally:
            plan.is_being_swept = False
        return True

    async def _has_entries(self) -> bool:
        """Returns whether there is any garbage list or registry entry. One scan tells."""
        start, end = self._database + layout.GARBAGE, self._database + layout.PAGES
        return bool([key async for key in self._kv.scan_keys(start=start, end=end, limit=1)])

    async def _search_registry(self) -> None:
        """Makes suspects of the collections whose keys were written blindly. Reads no root."""
        plan, written, count = self._plan, set(self._plan.blind_writes), 0
        async with aclosing(self._kv.scan_records(prefix=self._database + layout.REGISTRY)) as scan:
            async for key, entry in scan:
                count += 1
                if hash(self._database + entry.value) in written:
                    plan.suspect(self._id_in(key))
        plan.blind_writes -= written
        plan.search_s = asyncio.get_running_loop().time() + count / SEARCHED_PER_S

    async def _check_suspects(self) -> None:
        """Sweeps the suspects that are due. After an error, the rest remain suspects."""
        due = self._plan.take_due()
        try:
            while due:
                keys = [
                    self._database + layout.REGISTRY + each for each in due[-_ENTRIES_PER_BATCH:]
                ]
                entries = await self._kv.get_many_records(keys)
                await self._sweep_collections(await self._find_abandoned(entries))
                del due[-_ENTRIES_PER_BATCH:]
        finally:
            for each in due:
                self._plan.suspect(each)

    async def _walk(self) -> None:
        """Goes round the registry from where it last stopped, until the budget is spent.

        A collection that is gone adds to the budget, because its neighbors may be gone too.
        """
        plan, clock = self._plan, asyncio.get_running_loop().time
        first, end = self._database + layout.REGISTRY, self._database + layout.PAGES
        wraps = bool(plan.position)
        while plan.budget > 0:
            limit, count = None if plan.budget == math.inf else int(plan.budget), 0
            start, began_s = plan.position + b"\0" if plan.position else first, clock()
            async with aclosing(
                self._kv.scan_records(start=start, end=end, limit=limit)
            ) as records:
                while batch := await _take(records, _ENTRIES_PER_BATCH):
                    abandoned = await self._find_abandoned(dict(batch))
                    live = len(batch) - len(abandoned)
                    self.checking_s += (clock() - began_s) * live / len(batch)
                    skipped = await self._sweep_collections(abandoned)
                    plan.budget += CHECKS_PER_HINT * (len(abandoned) - len(skipped)) - len(batch)
                    plan.position = batch[-1][0]
                    count, began_s = count + len(batch), clock()
            if count != limit:
                plan.position = b""
                plan.budget, wraps = plan.budget if wraps and limit else 0, False

    async def _sweep_garbage_lists(self) -> None:
        records = self._kv.scan_records(prefix=self._database + layout.GARBAGE)
        async with aclosing(records):
            async for key, record in records:
                with suppress(TransactionConflict):
                    await self._sweep_garbage_list(key, record)

    def _id_in(self, key: bytes) -> bytes:
        """Returns the id of the collection whose registry entry is stored under `key`."""
        return key.removeprefix(self._database + layout.REGISTRY)

    async def _find_abandoned(self, entries: Mapping[bytes, Record]) -> dict[bytes, Record]:
        """Returns the registry `entries` whose collections seem to be deleted or overwritten, in
        order. The collections with a TTL become suspects from its end on."""
        abandoned = {}
        keys = sorted(entries)
        for start in range(0, len(keys), _ROOTS_PER_READ):
            some = keys[start : start + _ROOTS_PER_READ]
            root_keys = {key: self._database + entries[key].value for key in some}
            roots = await self._kv.get_many_records(set(root_keys.values()))
            expiring = {}
            for key, root_key in root_keys.items():
                entry, root = entries[key], roots.get(root_key)
                is_live = root is not None and _holds_collection(root.value, self._id_in(key))
                if is_live and roots[root_key].expiry_ms:
                    expiring[self._id_in(key)] = root_key
                # A recovery may have lost the root's partition, or half of a RENAME. Only within
                # one partition does an entry that survived prove that its root would have, too.
                if entry.mod_revision <= self._recovery and not await self._share_partition(
                    key, root_key
                ):
                    if is_live:
                        with suppress(TransactionConflict):
                            await self._renew_entry(key, entry, root_key)
                elif not is_live:
                    abandoned[key] = entry
            await self._suspect_after_ttl(expiring)
        return abandoned

    async def _suspect_after_ttl(self, root_keys: Mapping[bytes, bytes]) -> None:
        """Makes the collections with these ids and root keys suspects, as far as there is room."""
        plan = self._plan
        ids = [each for each in root_keys if each not in plan.suspects and plan.has_room_for_ttls]
        ttls = await asyncio.gather(*(self._kv.ttl(root_keys[each]) for each in ids))
        for each, left_s in zip(ids, ttls, strict=True):
            if left_s is not None and each not in plan.suspects and plan.has_room_for_ttls:
                plan.suspect(each, left_s)

    async def _sweep_collections(self, entries: Mapping[bytes, Record]) -> set[bytes]:
        """Deletes the pages of the collections with these registry `entries`, and the entries.
        Returns the keys of the entries that remain, which become suspects.

        Small collections share a step, and several steps run at once. A collection's entry is
        deleted only when all its earlier steps have succeeded.
        """
        steps: list[dict[bytes, list[bytes]]] = [{}]
        skipped: set[bytes] = set()
        size = 0
        async with aclosing(self._keys_of(list(entries))) as keys:
            async for owner, key in keys:
                if owner in skipped:
                    continue
                steps[-1].setdefault(owner, []).append(key)
                size += 1
                if size >= _DELETES_PER_STEP and key == owner and len(steps) < _STEPS_AT_ONCE:
                    steps.append({})
                    size = 0
                elif size >= _DELETES_PER_STEP * (1 if key == owner else 2):
                    skipped |= await self._run_steps(steps, entries)
                    steps, size = [{}], 0
        skipped |= await self._run_steps(steps, entries)
        for owner in skipped:
            self._plan.suspect(self._id_in(owner))
        return skipped

    async def _keys_of(self, owners: list[bytes]) -> AsyncGenerator[tuple[bytes, bytes]]:
        """Yields the keys of the pages, and then of the registry entry, of each collection.

        `owners` are the keys of the entries, in order. Each key comes with its owner. Pages sort as
        the entries do, so one scan finds those of many collections.
        """
        prefixes = [self._database + layout.PAGES + self._id_in(owner) for owner in owners]
        index = 0
        while index < len(owners):
            live_pages = 0
            scan = self._kv.scan_keys(start=prefixes[index], end=prefixes[-1] + b"\xff")
            async with aclosing(scan):
                async for key in scan:
                    while key > prefixes[index] and not key.startswith(prefixes[index]):
                        yield owners[index], owners[index]
                        index += 1
                    if key.startswith(prefixes[index]):
                        live_pages = 0
                        yield owners[index], key
                    elif (live_pages := live_pages + 1) == _LIVE_PAGES_TO_SKIP:
                        break
                else:
                    for owner in owners[index:]:
                        yield owner, owner
                    return

    async def _run_steps(
        self, steps: Sequence[Mapping[bytes, list[bytes]]], entries: Mapping[bytes, Record]
    ) -> set[bytes]:
        """Runs `steps` at once. Returns the owners whose keys were not deleted."""
        if not steps[0]:
            return set()
        await self._readable_state_keys()
        running = [self._run_step(step, entries) for step in steps if step]
        skipped: set[bytes] = set()
        for result in await asyncio.gather(*running, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            skipped |= result
        return skipped

    async def _run_step(
        self, step: Mapping[bytes, list[bytes]], entries: Mapping[bytes, Record]
    ) -> set[bytes]:
        """Deletes the keys of each owner in `step`. Returns the owners for which it did not."""

        async def are_abandoned(txn: AsyncTransaction) -> bool:
            # RENAME changes the root and its registry entry atomically, so both must be read.
            root_keys = {owner: self._database + entries[owner].value for owner in step}
            found = await txn.get_many_records([*step, *root_keys.values()])
            for key, root_key in root_keys.items():
                root = found[root_key].value if root_key in found else None
                if found.get(key) != entries[key] or _holds_collection(root, self._id_in(key)):
                    return False
            return True

        keys = [key for each in step.values() for key in each]
        with suppress(TransactionConflict):
            if await self._delete_if(are_abandoned, keys, retries=len(step) == 1):
                return set()
        if len(step) == 1:
            return set(step)
        owners = list(step)  # one busy key must not hold up the others
        halves = owners[: len(owners) // 2], owners[len(owners) // 2 :]
        first, second = [{owner: step[owner] for owner in half} for half in halves]
        return await self._run_step(first, entries) | await self._run_step(second, entries)

    async def _renew_entry(self, key: bytes, entry: Record, root_key: bytes) -> None:
        """Rewrites a registry entry, to record that its root has existed since the recovery."""
        collection_id = key.removeprefix(self._database + layout.REGISTRY)
        await self._readable_state_keys()  # only a mirror writes to its target
        async with self._kv.begin() as txn:
            found = await txn.get_many([key, root_key])
            if found.get(key) == entry.value and _holds_collection(
                found.get(root_key), collection_id
            ):
                txn.put(key, entry.value)

    async def _sweep_garbage_list(self, key: bytes, garbage: Record) -> None:
        """Deletes the unused pages on the list `garbage`, and then the list, stored under `key`.

        Does nothing while the list has a lease, because the transaction that wrote the pages may
        still commit and use them. Nor does it trust a list that predates a recovery, which may
        have kept only half of that transaction.
        """
        name = key.removeprefix(self._database + layout.GARBAGE)
        lease = self._database + layout.LEASES + name

        async def is_unleased(txn: AsyncTransaction) -> bool:
            # A commit deletes the lease and the list together, so both must be read together.
            found = await txn.get_many_records([key, lease])
            return lease not in found and found.get(key) == garbage

        if garbage.mod_revision <= self._recovery:
            return
        owner = layout.garbage_list_owner(name)
        pages = layout.decode_garbage_list(garbage.value)
        keys = [*(layout.page_key(self._database, owner, page) for page in pages), key]
        for start in range(0, len(keys), _DELETES_PER_STEP):
            if not await self._delete_if(is_unleased, keys[start : start + _DELETES_PER_STEP]):
                return

    async def _delete_if(
        self, is_unused: _Check, keys: Sequence[bytes], *, retries: bool = True
    ) -> bool:
        """Deletes `keys` in a transaction that checks `is_unused`. Returns whether it did."""
        state_keys = await self._readable_state_keys()
        if (await self._kv.cluster_map()).recovery_index != self._recovery:
            return False  # what this sweep has found missing may have been lost

        async def delete(txn: AsyncTransaction) -> bool:
            if states := await txn.get_many(state_keys):
                raise _MirrorTarget(min(states))
            if not await is_unused(txn):
                return False
            for key in keys:
                txn.delete(key)
            return True

        if retries:
            return await self._kv.run(delete)
        async with self._kv.begin() as txn:
            return await delete(txn)

    async def _readable_state_keys(self) -> list[bytes]:
        """Returns the keys that would hold a mirror's state. Raises _MirrorTarget if one does."""
        if self._state_keys is None:
            rights = await gateway_hooks.own_rights(self._kv)
            self._state_keys = []
            for length in range(len(self._database) + 1):
                key = self._database[:length] + MIRROR_STATE_NAME
                if not rights.may_read(key):
                    continue
                with suppress(PermissionDenied):
                    if await self._kv.get(key) is not None:
                        raise _MirrorTarget(key)
                    self._state_keys.append(key)
        return self._state_keys

    async def _share_partition(self, one: bytes, other: bytes) -> bool:
        first, second = await self._kv.read(one), await self._kv.read(other)
        return first.receipt.partition == second.receipt.partition


async def _take(
    records: AsyncIterator[tuple[bytes, Record]], count: int
) -> list[tuple[bytes, Record]]:
    """Returns the next `count` of `records`, or fewer at their end."""
    taken: list[tuple[bytes, Record]] = []
    while len(taken) < count and (record := await anext(records, None)) is not None:
        taken.append(record)
    return taken


def _holds_collection(stored: bytes | None, collection_id: bytes) -> bool:
    kind, payload = unpack_value(stored or b"")
    try:
        return kind is not ValueType.STRING and decode_root(payload).id == collection_id
    except UnreadableCollection:
        return True  # leave the decision to a newer gateway
