"""Checks in the background whether the gateway can serve, so that /readyz responds at once.

Ready means that half of the partitions can be read. A node that is cut off still hands out its map,
and a minority of the nodes can still serve a few partitions. The check runs in the background, so
that a failover does not delay the response to a probe.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvstore import KVStoreError, Unauthenticated, Unavailable
from kvstore.gateways.http.limits import OUTAGE_S
from kvstore.gateways.http.logins import Login, Logins
from kvstore.gateways.http.probes import Probe, partition_probes, succeed

_PAUSE_S: Final = 1.0


class Readiness:
    """The gateway is ready if it has read from half of the partitions within OUTAGE_S.

    One partition that is down must not make all gateways unready. So with only one partition, it is
    enough to reach the majority of the nodes.

    On a cluster with users, the gateway has no login with which to read. It is then ready if most
    endpoints report that their partitions have leaders, or if a node says that it needs a login:
    only a node that is in touch with the majority does so.
    """

    def __init__(self, logins: Logins, health_checks: Callable[[], list[Probe]]) -> None:
        """`health_checks` returns a gRPC health check for each endpoint."""
        self._logins = logins
        self._health_checks = health_checks
        self._was_checked = asyncio.Event()
        self._succeeded_s = -math.inf
        self._problem = ""

    async def outage_reason(self) -> str:
        """Returns why the gateway cannot serve; empty if it can."""
        await self._was_checked.wait()
        if asyncio.get_running_loop().time() - self._succeeded_s <= OUTAGE_S:
            return ""
        return self._problem or "the cluster does not answer"

    async def run(self, *, has_users: bool) -> None:
        """Checks the cluster until cancelled."""
        while True:
            try:
                async with asyncio.timeout(OUTAGE_S + _PAUSE_S):
                    has_users = await self._check(has_users=has_users)
                self._succeeded_s, self._problem = asyncio.get_running_loop().time(), ""
            except (KVStoreError, TimeoutError) as problem:
                self._problem = str(problem)
            self._was_checked.set()
            await asyncio.sleep(_PAUSE_S)

    async def _check(self, *, has_users: bool) -> bool:
        """Raises unless the cluster can serve. Returns whether the cluster has users."""
        if has_users and await succeed(checks := self._health_checks(), len(checks) // 2 + 1):
            return True
        try:
            await self._logins.run(None, _read_partitions)
        except Unauthenticated:
            return True
        return False


async def _read_partitions(login: Login) -> None:
    probes = partition_probes(login)
    needed = math.ceil(len(probes) / 2)
    if login.partitions == 1:
        probes.append(_reaches_majority(login))
    if not await succeed(probes, needed):
        raise Unavailable("the cluster does not answer: most partitions cannot be read")


async def _reaches_majority(login: Login) -> bool:
    """Returns once the leader of the meta group responds. A prompt read spares the question."""
    while True:
        await asyncio.sleep(_PAUSE_S)
        with suppress(Unavailable):
            if (await login.client.status(timeout_s=OUTAGE_S)).shape is not None:
                return True
