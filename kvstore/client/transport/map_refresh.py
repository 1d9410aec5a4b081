"""Fetches the cluster map from the nodes. Concurrent callers share one refresh."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import Final

from kvstore.client.transport.channel import GET_MAP
from kvstore.client.transport.connection import Connections
from kvstore.client.transport.retry import BACKOFF_S_MAX, Verdict, backoff_s, judge
from kvstore.errors import KVStoreError
from kvstore.generated.kvstore.v1 import admin_pb2, map_pb2
from kvstore.net.http2.connecting import any_succeeds
from kvstore.net.status import CallFailed

ASK_TIMEOUT_S: Final = 1.0
STAGGER_S: Final = 0.1
"""The next node is asked after this long without a response. The first usable response wins."""
INTERVAL_S_MIN: Final = 0.1
"""The minimum interval between two map refreshes of one client."""

Adopt = Callable[[map_pb2.ClusterMap], str | None]
"""Adopts a received map. Returns why the map is unusable, or None."""


class Refresher:
    """Refreshes the cluster map, by calling Admin.GetMap on the endpoints and known nodes."""

    def __init__(
        self,
        connections: Connections,
        addresses: Callable[[], Iterable[str]],
        adopt: Adopt,
        random: Random,
    ) -> None:
        self._connections = connections
        self._addresses = addresses
        self._adopt = adopt
        self._random = random
        self._round: asyncio.Task[bool] | None = None
        self._avoid: set[str] = set()
        self._failures = 0
        self._not_before_s = 0.0
        self.problems: dict[str, str] = {}
        """For each address, why its last request yielded no usable map."""
        self.refusal: KVStoreError | None = None
        """The authentication or permission error of the last refresh, if any."""

    def request(self, avoid: str | None = None) -> asyncio.Task[bool]:
        """Starts a refresh of the cluster map unless one is running, and returns its task.

        The task's result says whether a map was accepted. `avoid` is an address to ask last,
        because its node probably knows the least.
        """
        if avoid is not None:
            self._avoid.add(avoid)
        if self._round is None or self._round.done():
            self._round = asyncio.get_running_loop().create_task(self._run())
        return self._round

    async def close(self) -> None:
        """Cancels the running refresh."""
        if self._round is not None:
            self._round.cancel()
            await asyncio.wait((self._round,))

    def report(self) -> str:
        """Lists the addresses that were tried, and why each one failed."""
        tried = [(each, self.problems.get(each, "no answer yet")) for each in self._addresses()]
        return ", ".join(f"{address} ({problem})" for address, problem in tried)

    async def _run(self) -> bool:
        """Asks the nodes in turn until one supplies a usable map. Returns whether one did."""
        loop = asyncio.get_running_loop()
        await asyncio.sleep(max(0.0, self._not_before_s - loop.time()))
        self.refusal = None
        asking = [partial(self._ask, address) for address in self._candidates()]
        taken = await any_succeeds(asking, STAGGER_S)
        self._avoid.clear()
        self._failures = 0 if taken else self._failures + 1
        pause_s = INTERVAL_S_MIN
        if self._failures:
            pause_s = min(BACKOFF_S_MAX, pause_s + backoff_s(self._failures, self._random))
        self._not_before_s = loop.time() + pause_s
        return taken

    def _candidates(self) -> list[str]:
        """Returns all addresses in random order, with the least promising ones last."""
        addresses = list(self._addresses())
        self._random.shuffle(addresses)
        return sorted(
            addresses,
            key=lambda address: (
                address in self._avoid,
                self._connections.is_down(address),
                self._connections.is_doubtful(address),
            ),
        )

    async def _ask(self, address: str) -> bool:
        """Fetches the cluster map from `address`, and returns whether it was usable."""
        connection = self._connections.to(address)
        try:
            response = await connection.call(GET_MAP, admin_pb2.GetMapRequest(), ASK_TIMEOUT_S)
        except CallFailed as error:
            failure = judge(error)
            problem: str | None = failure.detail
            if failure.verdict in (Verdict.STRANGER, Verdict.DENIED):
                self.refusal = failure.error()
        else:
            problem = self._adopt(response.map)
        if problem is not None:
            self.problems[address] = problem
            return False
        self.problems.pop(address, None)
        return True
