"""Registrations: keys that exist for as long as a program runs."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Generic, Self

from kvstore.client.dispatch.levels import fresh_limits
from kvstore.client.lock.renewals import Renewals, checked_renewed_ttl_s, log, run_release
from kvstore.client.rights import fetch_rights
from kvstore.client.transport.fork import register_fork_handler
from kvstore.client.usage import HeldKey
from kvstore.client.values import V
from kvstore.client.waits import WaitEnded, Waits
from kvstore.errors import (
    ClientClosed,
    ConditionFailed,
    InvalidArgument,
    KVStoreError,
    Outcome,
    PermissionDenied,
)
from kvstore.operations.arguments import TIMEOUT_S_MAX, Ttl, as_bytes

if TYPE_CHECKING:
    from kvstore.client.lock.lock_client import LockClient

_VALUES_MAX: Final = 8
"""How many values a registration remembers while its updates have unknown outcomes."""
_RETRY_S_MAX: Final = 10.0
"""The longest pause after a failed renewal. The key may have expired in an outage."""


class Registration(Generic[V]):
    """A key that exists while a block runs. `AsyncClient.register` returns it.

    Entering the block writes the key, or raises the error of that write. From then on, the client
    renews the key, and writes it again if it has expired or was deleted. Failures are logged to
    the logger "kvstore.client", and retried. Leaving the block, or closing the client, deletes the
    key. The user must be allowed to read and to write the key.

    If another program stores a different value under the key, that value is left alone, a warning
    is logged, and the registration returns once the key is gone.
    """

    key: bytes
    """The registered key."""

    def __init__(
        self,
        client: LockClient,
        key: bytes | str,
        value: bytes,
        ttl: Ttl,
        timeout_s: float,
        encode: Callable[[str, V | str], bytes] = as_bytes,
    ) -> None:
        self.key = as_bytes("key", key)
        self._client = client
        self._encode = encode
        self._values = [value]
        """The values that the key may have, oldest first. Several while an update is in doubt."""
        self._updating = asyncio.Lock()
        self._ttl_s = checked_renewed_ttl_s(ttl, "a registration")
        self._timeout_s = timeout_s
        self._renewer: asyncio.Task[None] | None = None
        self._is_entered = False
        self._entering = Waits()
        self._held = HeldKey(is_lock=False)
        register_fork_handler(self, Registration._on_fork)

    def _on_fork(self) -> None:
        self._renewer, self._is_entered = None, False  # the key belongs to the parent

    def __repr__(self) -> str:
        return f"<Registration {self.key!r}, {'active' if self._is_entered else 'not active'}>"

    async def __aenter__(self) -> Self:
        if self._is_entered:
            raise RuntimeError(f"the registration of {self.key!r} is already active")
        self._is_entered, self._entering = True, Waits()
        try:
            with suppress(WaitEnded):
                await self._entering.run(self._write_first)
        except BaseException as problem:
            if isinstance(problem, KVStoreError) and problem.outcome is Outcome.DEFINITE:
                self._is_entered = False
            await self._end()
            raise
        if not self._is_entered:
            raise InvalidArgument(f"the registration of {self.key!r} was ended while it began")
        self._renewer = asyncio.create_task(self._keep_renewing())
        self._client._core.shared(Renewals).endings[self._end] = None
        self._client._core.keys_in_use.held[self._client._prefix + self.key] = self._held
        return self

    async def _write_first(self) -> None:
        """Writes the key. Raises PermissionDenied first if its renewals would be refused."""
        await self._await_earlier_deletions()
        client, timeout_s = self._client, self._timeout_s
        if not (await fetch_rights(client._core, timeout_s)).may_read(client._prefix + self.key):
            try:
                await client._renew(
                    self.key, self._ttl_s, if_value=self._values[-1], timeout_s=timeout_s
                )
            except ConditionFailed:
                pass  # the right has just been granted
            except PermissionDenied as refusal:
                advice = "a registration compares its value, so it needs --read and --write"
                raise PermissionDenied(f"{refusal}; {advice}") from None
        await client.put(self.key, self._values[-1], ttl=self._ttl_s, timeout_s=timeout_s)

    async def __aexit__(self, *_error: object) -> None:
        await self._end()

    async def update(self, value: V | str, *, timeout_s: float | None = None) -> None:
        """Changes the registered value. The key keeps its TTL, and the client renews it.

        After OutcomeUnknown, the client renews whichever value the key has.
        """
        data = self._encode("value", value)
        timeout_s = self._timeout_s if timeout_s is None else timeout_s
        async with self._updating:
            if not self._is_entered:
                raise InvalidArgument(f"{self.key!r} is not registered: update it inside `with`")
            dispatcher, deadline_s = await self._client._core.begin(timeout_s)
            if len(data) > dispatcher.cluster.limits.value_bytes_max:  # renewals must not see it
                (await fresh_limits(dispatcher, deadline_s)).check_value(data)
            before = self._values
            self._values = [*before[1 - _VALUES_MAX :], data]
            try:
                await self._client.put(self.key, data, ttl=self._ttl_s, timeout_s=timeout_s)
            except KVStoreError as problem:
                if problem.outcome is Outcome.DEFINITE:
                    self._values = before
                raise
            self._values = [data]

    async def _end(self) -> None:
        if not self._is_entered:
            return
        renewer, self._renewer, self._is_entered = self._renewer, None, False
        if renewer is not None:
            renewer.cancel()
        self._client._core.shared(Renewals).endings.pop(self._end, None)
        self._client._core.keys_in_use.let_go(self._client._prefix + self.key, self._held)
        await run_release(self._client._core, f"the registration of {self.key!r}", self._delete)

    async def _delete(self) -> None:
        deletions = self._client._core.shared(Renewals).deletions
        ended = asyncio.get_running_loop().create_future()
        deletions[ended] = self._client._prefix + self.key
        try:
            await self._entering.close()
            async with self._updating:
                for value in self._values:
                    with suppress(ConditionFailed):
                        await self._client.delete(self.key, if_value=value)
        finally:
            del deletions[ended]
            ended.set_result(None)

    async def _await_earlier_deletions(self) -> None:
        """After an outage, the deletion of an ended registration could remove the new key."""
        deletions = self._client._core.shared(Renewals).deletions
        key = self._client._prefix + self.key
        earlier = [each for each, its_key in deletions.items() if its_key == key]
        if earlier:
            await asyncio.wait(earlier, timeout=self._timeout_s)

    async def _keep_renewing(self) -> None:
        """Renews the key after each third of its TTL, and more often after a failure."""
        third_s = min(self._ttl_s / 3, TIMEOUT_S_MAX)
        problem: KVStoreError | None = None
        is_ours = True
        while not isinstance(problem, ClientClosed):
            await asyncio.sleep(third_s if problem is None else min(third_s / 10, _RETRY_S_MAX))
            try:
                was_ours, is_ours = is_ours, await self._renew(min(self._ttl_s, TIMEOUT_S_MAX))
                if was_ours and not is_ours:
                    log.warning("%r has another value; do two processes register it?", self.key)
                problem = None
            except KVStoreError as failure:
                if problem is None:
                    log.warning("cannot renew %r; retrying: %s", self.key, failure)
                problem = failure

    async def _renew(self, timeout_s: float) -> bool:
        """Resets the TTL, or writes the key if it is absent. Returns False for another value."""
        client, key, values, ttl_s = self._client, self.key, self._values, self._ttl_s
        for value in values:
            with suppress(ConditionFailed):
                if await client._renew(key, ttl_s, if_value=value, timeout_s=timeout_s):
                    return True
        with suppress(ConditionFailed):
            await client.put(key, self._values[-1], ttl=ttl_s, if_absent=True, timeout_s=timeout_s)
            return True
        return values is not self._values  # an update has written the key meanwhile
