"""Gives a mirror exclusive access to its target cluster, and stores the mirror's state there.

To *claim* the target, a mirror writes the key that holds its state. The revision of that write
becomes the fencing token for all of the mirror's later writes. Every partition is shown the
token before the mirror writes any data. So neither an earlier mirror nor a delayed write from
before the claim can overwrite newer data.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from itertools import count, islice
from typing import Any, Final

from kvstore import (
    AsyncClient,
    ConditionFailed,
    Delete,
    Fence,
    Fenced,
    InvalidArgument,
    Put,
    Receipt,
)
from kvstore.mirror.sides import STATE_KEY_SUFFIX, current_revisions, gather_all, label_errors

_FORMAT: Final = 1
_FENCE_BATCH_KEYS: Final = 256
_OVERWRITE_HINT: Final = (
    "--overwrite replaces its keys by those of the source, and deletes all others"
)


@dataclass(frozen=True, slots=True)
class MirrorState:
    """A mirror's progress, stored as JSON in the target cluster."""

    source: str
    """The id of the source cluster."""
    owner: str
    """The random id of the mirror that has claimed the target."""
    cursor: str | None = None
    """The target has all changes up to this watch cursor. None before the initial copy begins."""
    has_stale_keys: bool = True
    """Whether the target may have keys whose deletion no change will report."""
    recovery_index: int = 0
    """Identifies the source's latest recovery before the first copy; 0 if there was none."""

    def require_same_history(self, recovery_index: int) -> None:
        """Raises InvalidArgument if the source was recovered after the mirror's first copy.

        A recovery may lose writes. `recovery_index` identifies the source's latest recovery.
        """
        if recovery_index > self.recovery_index:
            raise InvalidArgument(
                "the source was recovered, so the target may have the last copy of some writes:"
                f" back up the target first. Then {_OVERWRITE_HINT}"
            )


class MirrorTarget:
    """A mirror's exclusive write access to the keys with one prefix in the target cluster.

    Every write carries a fencing token, so writes fail once another mirror takes over the prefix.
    """

    def __init__(self, client: AsyncClient, prefix: bytes) -> None:
        self._client = client
        self._prefix = prefix
        self._key = prefix + STATE_KEY_SUFFIX
        self._fence: Fence | None = None
        self._saved: MirrorState | None = None
        self._revision = 0
        """The revision of the state key, as last read or written; 0 if it was absent."""

    async def take_over(self, fresh: MirrorState, *, overwrite: bool) -> MirrorState:
        """Fences out any earlier mirror of this prefix, and returns the state to continue from.

        The result is the earlier mirror's saved progress. It is `fresh` if there was no earlier
        mirror, or if `overwrite` is set.

        Unless `overwrite` is set, raises InvalidArgument if the target has keys that were not
        mirrored from this source, or that were mirrored before a disaster recovery of the
        source.
        """
        while True:
            with label_errors("target"):
                state = fresh if overwrite else await self._state_to_resume(fresh)
                try:
                    revision = await self._put_state(state, None if overwrite else self._revision)
                except ConditionFailed:
                    continue  # the earlier mirror has just saved its progress
            await self._fence_all(revision)
            return state

    async def reclaim(self, state: MirrorState) -> None:
        """Saves `state` and gets a new fencing token, so that delayed writes from before a failure
        are rejected. Raises Fenced if another mirror has taken over the target."""
        while True:
            with label_errors("target"):
                found = await self._load_state()
                if found is None or found.owner != state.owner:
                    raise self._superseded_error()
                try:
                    revision = await self._put_state(state, self._revision)
                except ConditionFailed:
                    continue
            await self._fence_all(revision)
            return

    async def save(self, state: MirrorState) -> None:
        """Stores `state` if it has changed. Raises Fenced if another mirror has the target now."""
        with label_errors("target"):
            try:
                if state != self._saved:
                    await self._put_state(state, self._revision)
                elif await self._load_state() != state:
                    raise self._superseded_error()
            except ConditionFailed:
                raise self._superseded_error() from None

    async def write(
        self, writes: Iterable[Put | Delete], receipts: list[Receipt] | None = None
    ) -> None:
        """Applies writes to distinct keys. Raises Fenced if another mirror has the target now."""
        with label_errors("target"):
            await gather_all(self._apply(each, receipts) for each in writes)

    async def keys(self, start: bytes, limit: int) -> list[bytes]:
        """Returns up to `limit` keys of the target from `start` on."""
        with label_errors("target"):
            found = self._client.scan_keys(prefix=self._prefix, start=start, limit=limit)
            return [key async for key in found]

    async def _apply(self, write: Any, receipts: list[Receipt] | None) -> None:
        try:
            await self._client.apply(write, fence=self._fence, receipts=receipts)
        except Fenced:
            raise self._superseded_error() from None
        except InvalidArgument as problem:
            raise InvalidArgument(f"key {write.key[:100]!r}: {problem}") from problem

    async def _state_to_resume(self, fresh: MirrorState) -> MirrorState:
        found = await self._load_state()
        if found is None:
            async for key in self._client.scan_keys(prefix=self._prefix, limit=1):
                raise InvalidArgument(
                    f"it has key {key[:100]!r}, and is not a mirror of this prefix;"
                    f" {_OVERWRITE_HINT}"
                )
            return fresh
        if found.source != fresh.source:
            raise InvalidArgument(
                f"it mirrors cluster {found.source}, not {fresh.source}; {_OVERWRITE_HINT}"
            )
        found.require_same_history(fresh.recovery_index)
        return replace(found, owner=fresh.owner)

    async def _load_state(self) -> MirrorState | None:
        record = await self._client.get_record(self._key)
        self._revision = 0 if record is None else record.mod_revision
        if record is None:
            return None
        state = _decode(record.value)
        if state is None:
            raise InvalidArgument(
                f"key {self._key!r} is not a mirror state of this release; {_OVERWRITE_HINT}"
            )
        return state

    async def _put_state(self, state: MirrorState, if_revision: int | None) -> int:
        value = json.dumps({"format": _FORMAT, **asdict(state)})
        self._revision = await self._client.put(self._key, value, if_revision=if_revision)
        self._saved = state
        return self._revision

    async def _fence_all(self, token: int) -> None:
        """Makes every partition record the fencing `token`, so that it refuses older tokens.

        Only writes carry a token, so this method deletes a nonexistent key in each partition.
        """
        self._fence = Fence(self._key, token)
        with label_errors("target"):
            left = set(await current_revisions(self._client, self._prefix))
        deletes = (Delete(b"%b/%d" % (self._key, number)) for number in count())
        while left:
            receipts: list[Receipt] = []
            await self.write(islice(deletes, _FENCE_BATCH_KEYS), receipts)
            left -= {each.partition for each in receipts}

    def _superseded_error(self) -> Fenced:
        return Fenced(f"another mirror has taken over, or key {self._key!r} was changed")


def _decode(value: bytes) -> MirrorState | None:
    try:
        fields = json.loads(value)
    except ValueError:
        return None
    match fields:
        case {
            "format": int(number),
            "source": str(source),
            "owner": str(owner),
            "cursor": str() | None as cursor,
            "has_stale_keys": bool(has_stale_keys),
            "recovery_index": int(recovery_index),
        } if number == _FORMAT:
            return MirrorState(source, owner, cursor, has_stale_keys, recovery_index)
    return None
