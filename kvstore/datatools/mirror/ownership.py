"""Makes one run of a command the owner of a prefix, by a read-only entry that names the run.

The entry in the first partition decides who the owner is, and changes only by compare-and-set. A
run changes another partition only while the deciding entry is its own. Whoever overrules the run
changes every partition afterwards, and so has the last word everywhere.

A run writes keys with a fence of its entry's name. Whoever replaces the entry first shows each
partition the highest token for that name, so the run cannot write even after the entry is lifted.

tests/datatools/mirror/model_commands.py has a model of this protocol: change both together.
"""

import secrets
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from enum import Enum, unique
from typing import Final

from kvstore import AsyncClient, Fence, InvalidArgument, ReadOnly
from kvstore.client.admin.read_only import (
    Check,
    ReadOnlyPrefix,
    change_read_only,
    read_only_prefixes,
    survey_read_only,
)
from kvstore.client.outcomes import gather_all
from kvstore.codec.change import INTEGER_MAX
from kvstore.codec.read_only import PAUSE_OWNER, RESTORE_OWNER
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror.sides import absent_keys, current_revisions

DECIDING: Final = 0
"""The partition whose entry says who owns a prefix."""


@unique
class Role(Enum):
    """Why a prefix is read-only. The entry's `owner` has this value after the prefix."""

    RESTORE = RESTORE_OWNER
    PAUSE = PAUSE_OWNER
    """A switchover copies the last changes, and may still be cancelled."""
    DECISION = b".kvstore-switched/"
    """A switchover is decided. The id of its target follows."""
    FORCE = b".kvstore-promote/"
    STANDBY = STATE_KEY_SUFFIX
    """Only a mirror may write. Release 0.4.0 also pauses a source with this role."""

    def entry(self, prefix: bytes, reason: str, detail: str = "") -> ReadOnlyPrefix:
        """Returns an entry for a new run. That of a standby names its mirror's fence instead."""
        run = "" if self is Role.STANDBY else detail + secrets.token_hex(8)
        return ReadOnlyPrefix(prefix, prefix + self.value + run.encode(), reason)

    def is_in(self, entry: ReadOnlyPrefix, detail: str = "") -> bool:
        """Returns whether `entry` has this role, and `detail` after it."""
        return entry.owner.startswith(entry.prefix + self.value + detail.encode())


class Overruled(InvalidArgument):
    """Another command has lifted or taken over the entry of this run."""

    def __init__(self, consequence: str = "") -> None:
        super().__init__(
            f"another command has lifted or taken over the read-only state{consequence}"
        )


class Ownership:
    """The claim of one run to a prefix. Call `take` first, unless `entry` is already set."""

    def __init__(self, client: AsyncClient, entry: ReadOnlyPrefix) -> None:
        self.entry = entry
        self.replaced: list[ReadOnlyPrefix] | None = None
        """The entries of other runs that `take` may have replaced. None if it has sent nothing."""
        self._client = client

    async def take(self, allow: Callable[[list[ReadOnlyPrefix]], Awaitable[object]]) -> None:
        """Makes the prefix read-only for all others. Waits for transactions that write there.

        `allow` gets the entries that overlap the prefix, and raises an error to leave them alone.
        """

        async def check() -> None:
            await allow(others := await self._others())
            await self._fence_out(others)
            self.replaced = (self.replaced or []) + others

        await self._change(self.entry, check, is_deciding=True)
        await self.spread()

    async def become(self, entry: ReadOnlyPrefix, check: Check | None = None) -> None:
        """Replaces the deciding entry, if the run holds all partitions and `check` passes.

        Call `spread` next.
        """

        async def check_both() -> None:
            with suppress(Overruled):
                await self.require_held()
                if check is not None:
                    await check()
                return
            if not await is_deciding(self._client, entry):  # or else a response was lost
                raise Overruled

        await self._change(entry, check_both, is_deciding=True)
        self.entry = entry

    async def spread(self) -> None:
        """Gives the deciding entry to all other partitions. Raises Overruled."""

        async def check() -> None:
            earlier = await self._others()
            if not await is_deciding(self._client, self.entry):
                raise Overruled
            await self._fence_out(earlier)

        await self._change(self.entry, check, is_deciding=False)

    async def require_held(self) -> None:
        """Raises Overruled unless every partition has the run's entry."""
        found = await survey_read_only(self._client, self.entry)
        if found.holders != found.versions.keys():
            raise Overruled

    async def fence(self) -> Fence:
        """Returns the fence for the run's writes."""
        # A restored cluster refuses tokens below its first revision.
        revisions = await current_revisions(self._client, self.entry.prefix)
        return Fence(self.entry.owner, max(1, *revisions.values()))

    async def release(self) -> None:
        """Makes the prefix writable. Raises Overruled if another run owns the prefix."""

        async def check() -> None:
            found = await survey_read_only(self._client, self.entry)
            owners = {each.owner for each in found.entries if each.prefix == self.entry.prefix}
            if owners - {self.entry.owner} and DECIDING not in found.holders:
                raise Overruled

        if self.replaced is not None:
            await self._change(self.entry, check, is_deciding=False, lift=True)
            with suppress(Overruled):  # the next owner may have come right after the lift
                await self._change(self.entry, check, is_deciding=True, lift=True)

    async def _change(
        self, entry: ReadOnlyPrefix, check: Check, *, is_deciding: bool, lift: bool = False
    ) -> None:
        await change_read_only(
            self._client, entry, check, lift=lift, only=lambda p: (p == DECIDING) == is_deciding
        )

    async def _others(self) -> list[ReadOnlyPrefix]:
        found = overlapping(await read_only_prefixes(self._client), self.entry.prefix)
        return [each for each in found if each.owner != self.entry.owner]

    async def _fence_out(self, entries: Iterable[ReadOnlyPrefix]) -> None:
        """Makes the partitions that have one of `entries` refuse all later writes of its run."""

        async def show(key: bytes, fence: Fence) -> None:
            with suppress(ReadOnly):  # this partition has another entry
                await self._client.delete(key, fence=fence)

        prefix = self.entry.prefix
        for each in entries:
            if each.prefix == prefix and (Role.RESTORE.is_in(each) or Role.DECISION.is_in(each)):
                keys, fence = (
                    await absent_keys(self._client, prefix),
                    Fence(each.owner, INTEGER_MAX),
                )
                await gather_all(show(key, fence) for key in keys)


class RestoreWatch:
    """Tells a reader whether `restore --replace` has owned keys with a prefix during a read."""

    def __init__(self, client: AsyncClient, prefix: bytes) -> None:
        self.is_running = False
        """Whether a restore owned any of the keys at the latest `check`."""
        self._client, self._prefix = client, prefix
        self._versions: dict[int, int] = {}

    async def check(self) -> bool:
        """Updates `is_running`, and returns whether that has held since the previous call."""
        found = await survey_read_only(self._client, only=lambda p: p == DECIDING)
        before, self._versions = self._versions, found.versions
        self.is_running = any(map(Role.RESTORE.is_in, overlapping(found.entries, self._prefix)))
        return before == found.versions


def overlapping(entries: Iterable[ReadOnlyPrefix], prefix: bytes) -> list[ReadOnlyPrefix]:
    """Returns the `entries` that cover any key with `prefix`."""
    return [e for e in entries if e.prefix.startswith(prefix) or prefix.startswith(e.prefix)]


async def is_deciding(client: AsyncClient, entry: ReadOnlyPrefix) -> bool:
    """Returns whether `entry` is the one that says who owns its prefix."""
    return bool((await survey_read_only(client, entry, only=lambda p: p == DECIDING)).holders)
