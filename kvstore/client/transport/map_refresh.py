"""Fetches the cluster map from the nodes. Concurrent callers share one refresh."""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import Final
from weakref import ref

from kvstore.client.transport.channel import GET_MAP
from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.node_health import FAILOVER_S
from kvstore.client.transport.retry import BACKOFF_S_MAX, RetryVerdict, backoff_s, classify_error
from kvstore.cluster.errors import FOUNDED_BY_MISTAKE
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.map import InvalidMap
from kvstore.errors import KVStoreError, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.http2.connecting import any_succeeds
from kvstore.net.status import CallFailed
from kvstore.net.wire.map import leaders_from_wire, map_from_wire, split_between

GET_MAP_TIMEOUT_S: Final = 1.0
STAGGER_S: Final = 0.1
"""The next node is asked after this long without a response. The first usable response wins."""
INTERVAL_S_MIN: Final = 0.1
"""The minimum interval between two map refreshes of one client."""
_IDLE_FETCHES_MAX: Final = 3
_PARTITIONS_PER_S: Final = 2048
"""A large map is refreshed less often, because each partition costs the node time to encode."""

AdoptMap = Callable[[admin_pb2.GetMapResponse], str | None]
"""Adopts a received map. Returns why the map is unusable, or None."""


class MapRefresher:
    """Refreshes the cluster map, by calling Admin.GetMap on the endpoints and known nodes."""

    def __init__(
        self,
        connections: ConnectionPool,
        addresses: Callable[[], Iterable[str]],
        adopt: AdoptMap,
        random: Random,
    ) -> None:
        self._connections = connections
        self._health = connections.health
        self._addresses = addresses
        self._adopt = adopt
        self._random = random
        self._task: asyncio.Future[bool] | None = None
        self._idle_fetches: dict[asyncio.Future[bool], None] = {}
        self._on_idle_timer: Callable[[], None] | None = None
        self._is_closed = False
        self._avoid: set[str] = set()
        self._prefer: set[str] = set()
        self._has_map = False
        self._failures = 0
        self._interval_s = INTERVAL_S_MIN
        self._not_before_s = 0.0
        self.problems: dict[str, str] = {}
        """For each address, why its last request yielded no usable map."""
        self.refusal: KVStoreError | None = None
        """The error of the last refresh, if access was denied or the cluster has split."""

    def request(self, avoid: str | None = None, prefer: Iterable[str] = ()) -> asyncio.Future[bool]:
        """Starts a refresh of the cluster map unless one is running, and returns its task.

        The task's result says whether a map was accepted. `avoid` is an address to ask last,
        because its node probably knows the least, and `prefer` are addresses to ask first. After
        `close`, nothing is started.
        """
        loop = asyncio.get_running_loop()
        if self._is_closed:  # a call that ends while the client closes still asks for a refresh
            self._task = loop.create_future()
            self._task.set_result(False)
            return self._task
        if avoid is not None:
            self._avoid.add(avoid)
        self._prefer.update(prefer)
        if self._task is None or self._task.done():
            self._task = loop.create_task(self._run())
        return self._task

    def set_idle_timer(self, delay_s: float, callback: Callable[[], None]) -> asyncio.TimerHandle:
        """Calls `callback` after `delay_s`, but does not keep an unclosed client alive for that."""
        self._on_idle_timer = callback
        weak = ref(self)

        def fire() -> None:
            if (refresher := weak()) is not None and refresher._on_idle_timer is not None:
                refresher._on_idle_timer()

        return asyncio.get_running_loop().call_later(delay_s, fire)

    def request_when_idle(self, groups: list[list[str]]) -> None:
        """Fetches the map in the background from one address in each of the first `groups`.

        Uses only connections that are open, and does nothing in an overload.
        """
        ready, chosen = self._connections.ready_addresses(), dict[str, None]()
        if self.refusal is not None or self._is_closed or self._health.overloaded():
            return
        for group in groups:
            usable = [address for address in group if address in ready]
            if usable and chosen.keys().isdisjoint(usable) and len(chosen) < _IDLE_FETCHES_MAX:
                chosen[min(usable, key=self.problems.__contains__)] = None
        for address in chosen:
            task = asyncio.get_running_loop().create_task(self._fetch_from(address))
            self._idle_fetches[task] = None
            task.add_done_callback(self._idle_fetches.pop)

    async def ask_for_leader(self, partition: PartitionId, replicas: list[str]) -> None:
        """Fetches the map from the addresses `replicas`, until one names the partition's leader.

        Nodes without a replica of a partition do not know its leader.
        """

        async def names_leader(address: str) -> bool:
            response = None if self._is_closed else await self._try_fetch(address)
            if response is None or self._adopt(response) is not None:
                return False
            return partition in leaders_from_wire(response.map)

        addresses = sorted(replicas, key=self._connections.is_down)
        await any_succeeds([partial(names_leader, each) for each in addresses], STAGGER_S)

    async def close(self) -> None:
        """Cancels the running refresh, and prevents further ones."""
        self._is_closed = True
        tasks = [each for each in (self._task, *self._idle_fetches) if each is not None]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    def report(self) -> str:
        """Lists the addresses that were tried, and why each one failed."""
        tried = [(each, self.problems.get(each, "no answer yet")) for each in self._addresses()]
        return ", ".join(f"{address} ({problem})" for address, problem in tried)

    async def _run(self) -> bool:
        """Asks the nodes in turn until one supplies a usable map. Returns whether one did."""
        loop = asyncio.get_running_loop()
        await asyncio.sleep(max(0.0, self._not_before_s - loop.time()))
        self.refusal = None
        fetches = [partial(self._fetch_from, address) for address in self._candidates()]
        is_adopted = await any_succeeds(fetches, self._stretched_s(STAGGER_S))
        self._failures = 0 if is_adopted else self._failures + 1
        pause_s = self._interval_s
        if self._failures:
            pause_s = min(BACKOFF_S_MAX, pause_s + backoff_s(self._failures, self._random))
        # A pause may outlast the overload, and must then leave calls time for a failover.
        pause_s = max(pause_s, min(self._stretched_s(pause_s), 2 * FAILOVER_S))
        self._not_before_s = loop.time() + pause_s
        self._avoid.clear()
        self._prefer.clear()
        return is_adopted

    def _stretched_s(self, usual_s: float) -> float:
        timer_s = self._health.timer_s(usual_s)
        if self._health.may_have_hung(self._avoid):
            timer_s = min(timer_s, FAILOVER_S / 3)  # the election may end at any moment
        return max(usual_s, timer_s)

    def _candidates(self) -> list[str]:
        """Returns all addresses in random order, with the least promising ones last."""
        addresses = list(self._addresses())
        self._random.shuffle(addresses)
        return sorted(
            addresses,
            key=lambda address: (
                address in self._avoid,
                self._connections.is_down(address),
                self._connections.may_need_fallback(address),
                address not in self._prefer,
            ),
        )

    async def _fetch_from(self, address: str) -> bool:
        """Fetches the cluster map from `address`, and returns whether it was usable."""
        try:
            response = await self._fetch(address)
        except CallFailed as error:
            failure = classify_error(error)
            problem: str | None = failure.detail
            if failure.verdict in (RetryVerdict.STRANGER, RetryVerdict.DENIED):
                self.refusal = failure.error()
        else:
            problem = await self._find_split(address, response) or self._adopt(response)
        if problem is not None:
            self.problems[address] = problem
            return False
        self.problems.pop(address, None)
        self._has_map = True
        self._interval_s = max(INTERVAL_S_MIN, len(response.map.partitions) / _PARTITIONS_PER_S)
        return True

    async def _find_split(self, source: str, response: admin_pb2.GetMapResponse) -> str | None:
        """Returns an error message if the endpoints lead to separately recovered clusters, or if
        they offer an alternative to an empty cluster that was founded by mistake.

        Only a client's first map is checked, which came from the address `source`. Which endpoint
        responds first would otherwise decide which data the client sees.
        """
        message = response.map
        if response.is_founded_by_mistake and response.is_unused and not self._has_map:
            maps = await asyncio.gather(*map(self._try_fetch, self._addresses()))
            if any(each and each.map.cluster_id != message.cluster_id for each in maps):
                return FOUNDED_BY_MISTAKE
        if self._has_map or not message.recovery_index:
            return None
        try:
            first = map_from_wire(message)
        except InvalidMap as problem:
            return f"its map is not valid: {problem}"
        listed = {source, *(node.address for node in first.nodes)}
        others = [address for address in self._addresses() if address not in listed]
        for other in await asyncio.gather(*map(self._try_fetch, others)):
            if other is not None and (split := split_between(first, other.map)):
                self.refusal = Unavailable(split)
                return split
        return None

    async def _try_fetch(self, address: str) -> admin_pb2.GetMapResponse | None:
        try:
            return await self._fetch(address)
        except CallFailed:
            return None

    async def _fetch(self, address: str) -> admin_pb2.GetMapResponse:
        connection, timeout_s = self._connections.to(address), GET_MAP_TIMEOUT_S
        response = await connection.call(
            GET_MAP, admin_pb2.GetMapRequest(), self._health.timer_s(timeout_s, address)
        )
        self._health.record_delay(address, response.delay_ms, response.is_overloaded)
        return response
