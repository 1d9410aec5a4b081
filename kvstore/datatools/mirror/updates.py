"""Finds the updates that take a standby to a mark: by the mark's changes, or by comparison."""

import asyncio
import re
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import aclosing, suppress
from typing import Final

from kvstore import InvalidArgument, PermissionDenied, Record, Unavailable
from kvstore.client.admin.following.increments import Entry, Mark
from kvstore.client.scan.scan_part import stage_s
from kvstore.cluster.errors import RAISE_LIMIT
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.text import prefix_option
from kvstore.datatools.bulk.pairs import difference, merge_by_key
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX, Row, Update, is_state_key
from kvstore.datatools.bulk.special_keys import database_of, has_pages, is_gateway_key
from kvstore.datatools.bulk.writer import BATCH_BYTES, BATCH_KEYS
from kvstore.datatools.mirror.claims import Diverged, require_no_loop
from kvstore.datatools.mirror.sides import Warn, add_label, label_errors, labelled
from kvstore.datatools.mirror.state import decode_state
from kvstore.datatools.mirror.target import MirrorTarget

COPY_S_PER_MARK: Final = 5.0
"""How long a full copy reads one mark. So it can resume, and few changes wait meanwhile."""
_WITHIN_DATABASE: Final = re.compile(rb"(redis/\d\d?/).", re.DOTALL)


def require_whole_database(prefix: bytes) -> None:
    """Raises InvalidArgument if `prefix` covers a part of a default Redis gateway's database."""
    if found := _WITHIN_DATABASE.match(prefix):
        raise _partial_database(found[1])


def _is_within_database(prefix: bytes, key: bytes) -> bool:
    """Returns whether `prefix` is longer than each prefix of a Redis database that `key` has."""
    return 0 < max((end.end() for end in re.finditer(rb"\d/", key)), default=0) < len(prefix)


def _partial_database(database: bytes) -> InvalidArgument:
    return InvalidArgument(
        "the prefix covers only a part of a Redis database, so the standby would lack the contents"
        f" of large collections: mirror the whole database, with{prefix_option(database)}"
    )


class MarkUpdates:
    """The updates of one mark. During a full copy, they cover the keys before `copy_from`."""

    def __init__(self, mark: Mark, target: MirrorTarget, cluster: ClusterMap, warn: Warn) -> None:
        """`cluster` is the map of the target. `warn` may get the same warning many times."""
        self.copy_from = target.state.copy_from
        """Where the full copy continues after the updates so far; None if it is complete."""
        self._mark = mark
        self._target = target
        self._cluster = cluster
        self._warn = warn

    async def batches(self, more_keys: Iterable[bytes]) -> AsyncGenerator[list[Update]]:
        """Yields the updates for the mark's changes and `more_keys`, and continues a full copy."""
        if self._target.state.upstream:
            await self._require_source_at_mark()
        async with aclosing(labelled("source", self._mark.changes(more_keys))) as changes:
            async for entries in changes:
                yield [
                    await self._update(each)
                    for each in entries
                    if self._is_mirrored(each)
                    and (self.copy_from is None or each.key < self.copy_from)
                ]
        if self.copy_from is not None:
            async with aclosing(self._differences(self.copy_from)) as differences:
                async for batch in differences:
                    yield batch

    async def _differences(self, start: bytes) -> AsyncGenerator[list[Update]]:
        """Compares source and target from `start` on, for COPY_S_PER_MARK on a fast link."""
        target, now_s = self._target, asyncio.get_running_loop().time
        originals = labelled("source", self._mark.scan(start))
        copies = labelled("target", target.client.scan_records(prefix=target.prefix, start=start))
        batch, size, began_s, until_s = [], 0, now_s(), 0.0
        async with aclosing(merge_by_key(originals, copies)) as pairs:
            async for key, original, copy in pairs:
                until_s = until_s or now_s() + stage_s(COPY_S_PER_MARK, now_s() - began_s)
                entry = original or Entry(key, 0, None)
                if self._is_mirrored(entry) and self._differs(entry, copy and copy[1]):
                    batch.append(await self._update(entry))
                    size += batch[-1].size
                if len(batch) >= BATCH_KEYS or size >= BATCH_BYTES:
                    yield batch
                    batch, size = [], 0
                if now_s() >= until_s:
                    self.copy_from = key + b"\0"
                    break
            else:
                self.copy_from = None
        yield batch

    def _differs(self, entry: Entry, copy: Record | None) -> bool:
        original = entry.record
        if original is None:
            return True
        if is_gateway_key(entry.key, copy):
            return bool(difference(original, copy) or original.expiry_ms)
        state = self._target.state
        if copy is None:
            if not state.may_have_had_ttls:
                _require_after_mark(state.mark, entry, original.create_revision)
            elif not original.expiry_ms:  # any other key may have expired only in the target
                _require_after_mark(state.mark, entry, original.mod_revision)
            return True
        if not difference(original, copy):
            return bool(original.expiry_ms)  # the clusters' TTLs cannot be compared
        _require_after_mark(state.mark, entry, original.mod_revision)
        return True

    async def _require_source_at_mark(self) -> None:
        """Checks the source's own mirrors whose prefix includes ours. Changes reveal the others."""
        prefix = self._target.prefix
        keys = [prefix[:length] + STATE_KEY_SUFFIX for length in range(len(prefix) + 1)]
        with label_errors("source"):
            for key in await self._mark.readable(keys):
                with suppress(PermissionDenied):
                    _key, _partition, record = await self._mark.read(key)
                    _require_no_half_increment(key, None if record is None else record.value)

    def _is_mirrored(self, entry: Entry) -> bool:
        if not is_state_key(entry.key):
            return True
        with label_errors("source"):
            value = None if entry.record is None else entry.record.value
            require_no_loop(entry.key, value, self._cluster.cluster_id)
            _require_no_half_increment(entry.key, value)
        return False

    async def _update(self, entry: Entry) -> Update:
        """Returns the update for `entry`. No increment is stored that the target cannot apply."""
        key, record, limits = entry.key, entry.record, self._cluster.settings
        if record is None:
            return Row(key, None)
        if has_pages(record) and _is_within_database(self._target.prefix, key):
            problem = _partial_database(database_of(key))  # of a gateway with a prefix of its own
            if self._target.state.mark is None:
                raise problem
            self._warn(str(problem))  # to stop now would leave all other keys behind too
        if len(record.value) > limits.value_bytes_max:  # the limit may have risen
            with label_errors("target"):
                self._cluster = await self._target.client.cluster_map()
            limits = self._cluster.settings
        if len(key) > limits.key_bytes_max or len(record.value) > limits.value_bytes_max:
            too_large = InvalidArgument(
                f"key {key[:100]!r}: it has {len(key)} bytes and its value"
                f" {len(record.value)}; the limits are {limits.key_bytes_max} and"
                f" {limits.value_bytes_max}; at the target, {RAISE_LIMIT}"
            )
            raise add_label("target", too_large)
        return Row(key, record.value, record.expiry_ms)


def _require_no_half_increment(key: bytes, value: bytes | None) -> None:
    """Raises Unavailable if the source is itself a standby, and has no state to pass on."""
    state = decode_state(value) if value and key.endswith(STATE_KEY_SUFFIX) else None
    if state is not None and state.has_whole_increment:
        raise Unavailable("it is a standby, whose own mirror is in the middle of an increment")
    if state is not None and state.may_be_half_restored:
        raise Unavailable("it is a standby that may have half of a `restore --replace`")


def _require_after_mark(mark: Mapping[int, int] | None, entry: Entry, revision: int) -> None:
    """Raises Diverged if the standby lacks a write whose `revision` predates `mark`."""
    if mark is not None and revision <= mark[entry.partition]:
        raise Diverged(
            f"key {entry.key[:100]!r} differs by a write that the target should have got: the"
            " source was rolled back, or somebody has written to the target",
            [entry.key],
        )
