"""The part of AsyncClient for keys that it keeps renewing: locks, elections and registrations."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from kvstore.client.base import ClientBase
from kvstore.client.lock.campaign import Campaign, Candidate
from kvstore.client.lock.holder import checked_holder
from kvstore.client.lock.lock import LOCK_TTL_S, Lock
from kvstore.client.lock.registration import Registration
from kvstore.client.scan.range_ops import CountProgress, no_progress
from kvstore.client.scan.ranges import parse_range
from kvstore.client.values import V
from kvstore.operations.arguments import TIMEOUT_S_MAX, Ttl

if TYPE_CHECKING:
    from kvstore.client.lock.listing import HeldLock


class AsyncLocks(ClientBase[V]):
    """The methods of AsyncClient, its subclass, that coordinate programs."""

    def lock(
        self,
        name: bytes | str,
        *,
        ttl: Ttl = LOCK_TTL_S,
        holder: bytes | str | None = None,
        timeout_s: float | None = None,
    ) -> Lock:
        """Returns a distributed mutex: `async with kv.lock("nightly") as lock: …`.

        The lock is stored under the key `name`. The client renews it in the background, and it
        expires within `ttl` if its holder dies. Acquiring it raises LockTimeout after `timeout_s`,
        which defaults to the client's timeout. Pass `Lock.fence` to writes to stay safe if a holder
        stalls. `holder` is the name that `Lock.holder` reports while this caller holds the lock.
        """
        core = self._core
        return Lock(
            self._for_own_calls(),
            name,
            ttl,
            core.checked_timeout_s(timeout_s),
            core.random,
            core.boot_time,
            self._prefix,
            holder,
        )

    async def locks(
        self,
        *,
        prefix: bytes | str | None = None,
        timeout_s: float | None = None,
        progress: CountProgress = no_progress,
    ) -> list[HeldLock]:
        """Returns the held locks whose names begin with `prefix`, sorted by name. Only reads.

        ```python
        for lock in await kv.locks(prefix="jobs/"):
            print(lock.name, lock.holder, lock.token, lock.ttl_s, lock.waiters)
        ```

        The leader of a campaign holds a lock too. The nodes examine every key of the prefix, which
        the user must be allowed to read, but send only the small values that expire. As in `count`,
        pages are read at different times, and `timeout_s` and `progress` apply to each.
        """
        from kvstore.client.lock.listing import list_locks  # noqa: PLC0415 - when it is called

        key_range = parse_range(self._prefix, prefix, None, None)
        return await list_locks(self._core, key_range, len(self._prefix), progress, timeout_s)

    def campaign(
        self, name: bytes | str, holder: bytes | str, *, ttl: Ttl = LOCK_TTL_S
    ) -> Campaign:
        """Stands for election as the leader, and yields a term each time this caller is elected.

        ```python
        async with kv.campaign("{jobs}leader", "host-a") as terms:
            async for term in terms:
                await work(term.fence, until=term.lost)
        ```

        Entering the block waits, without a timeout, for the first term, which the loop then gets.
        A block without a loop has only that term, and uses `terms.fence` and `terms.lost`.

        The leader is whoever holds the lock `name`, so `kv.lock(name).holder()` returns the
        leader's `holder`. A term ends when the lock is lost, or with the body of the loop. The
        caller then queues behind the other candidates. Leaving the block ends the campaign at once.

        An outage ends a term, but not the loop; the body must catch the errors of its own calls.
        Waiting for a term raises only InvalidArgument, Unauthenticated, PermissionDenied,
        ClusterReplaced and ClientClosed. If the campaign is closed meanwhile, the loop ends, and
        entering the block raises LockTimeout.
        """
        return Campaign(self._candidate(name, holder, ttl))

    def _candidate(self, name: bytes | str, holder: bytes | str, ttl: Ttl) -> Candidate:
        # With the longest timeout, so that a candidate keeps its place in the lock's queue.
        new_lock = partial(
            self.lock, name, ttl=ttl, holder=checked_holder(holder), timeout_s=TIMEOUT_S_MAX
        )
        return Candidate(self._core, new_lock)

    def register(
        self,
        key: bytes | str,
        value: V | str,
        *,
        ttl: Ttl = LOCK_TTL_S,
        timeout_s: float | None = None,
    ) -> Registration[V]:
        """Keeps `value` under `key` while a block runs, for example to announce a service.

        ```python
        async with kv.register("service/web/1", "10.0.0.7:80", ttl=10):
            await serve()
        ```

        The client renews the key, writes it again after an outage, and deletes it at the end of
        the block. If the process dies, the key expires within `ttl`. `timeout_s` applies to the
        first write. Change the value with `Registration.update`, not with `put`.
        """
        data = self._encode_value("value", value)
        timeout_s = self._core.checked_timeout_s(timeout_s)
        return Registration(self._for_own_calls(), key, data, ttl, timeout_s, self._encode_value)
