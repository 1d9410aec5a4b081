"""Holds new work back while a node that it needs is overloaded (cluster/overload.py).

A transaction, a listing or a lock takes several calls, all of which are wasted if the last one
times out. So such work first waits for a *ticket* from the overloaded node, and is refused if it
gets none in time. Work that has its ticket is never held back again, and does not return the
ticket. A call of one step needs none, and neither does a call that ends work or keeps it alive.

The tasks of a client share one request to each node, and get their tickets in order of arrival.

A window in each client would not help with hundreds of clients that make one call each. Refusing
single requests would waste the rest of a listing, because each node would refuse different ones. A
ticket is never returned, so a transaction that sleeps or a scan that is abandoned holds nothing.
The price is one more request for each piece of work, and only in an overload. Bulk writes need no
ticket, so the node keeps issuing a few beside them, even though its delay stays long.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from random import Random
from typing import Final

from kvstore.client.dispatch.lane import batch_request
from kvstore.client.dispatch.routing import Routing
from kvstore.client.transport.channel import BATCH
from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.retry import closed_error
from kvstore.cluster.errors import OVERLOADED
from kvstore.cluster.partition.map import NodeInfo
from kvstore.errors import Unavailable
from kvstore.net.status import CallFailed

WORK_S: Final = 3.0
WORK_SHARE: Final = 0.6
"""Work stops waiting when it has WORK_S left, or this share of its time if that is less."""
WAITERS_MAX: Final = 100_000
"""The most calls of one client that wait for one node. Further ones are refused at once."""
_REQUEST_S_MAX: Final = 5.0
"""The longest wait of one request at the node. The client then asks again."""
_RESPONSE_S: Final = 1.0
_TRANSIT_S_MIN: Final = 0.2
_PAUSE_S: Final = 2.0
_PAUSES: Final = (0.6, 2.0)
"""After a request has waited in vain, the client pauses for a multiple in this range of its wait,
or of _PAUSE_S if that is less."""
_ASK: Final = BATCH.slow()


class Tickets:
    """The calls of one client that wait for tickets."""

    def __init__(self, routing: Routing, connections: ConnectionPool, random: Random) -> None:
        self._random = random
        self._routing = routing
        self._connections = connections
        self._delays = connections.delays
        self._loop = asyncio.get_running_loop()
        self._waiters: dict[str, dict[asyncio.Future[bool], float]] = {}
        """By address, each waiter with the time at which it gives up."""
        self._work_s = WORK_S
        """The time that the latest waiter keeps for its work."""
        self._requests: dict[str, asyncio.Task[None]] = {}

    def _issuer_for(self, partitions: Sequence[int], allows_any_replica: bool) -> NodeInfo | None:
        """Returns the slowest overloaded node that work on `partitions` needs, or None."""
        delays_s, nodes = self._delays.overloaded(), self._routing.nodes
        needed: list[NodeInfo] = []
        for partition in partitions if delays_s else ():
            route = self._routing.routes[partition]
            serving = route.replicas if allows_any_replica or not route.leader else (route.leader,)
            if all(nodes[each].address in delays_s for each in serving):
                needed.append(nodes[serving[0]])
        return max(needed, key=lambda node: delays_s[node.address], default=None)

    async def admit(
        self, partitions: Sequence[int], deadline_s: float, *, allows_any_replica: bool = False
    ) -> bool:
        """Waits for a ticket if work on `partitions` needs an overloaded node. The work must end by
        `deadline_s`. Returns whether it has got a ticket.

        Raises Unavailable if no ticket comes in time, or ClientClosed.
        """
        self._work_s = min(WORK_S, WORK_SHARE * max(0.0, deadline_s - self._loop.time()))
        until_s = deadline_s - self._work_s
        while (node := self._issuer_for(partitions, allows_any_replica)) is not None:
            if await self._wait_at(node, until_s):
                return True
        return False

    async def _wait_at(self, node: NodeInfo, until_s: float) -> bool:
        """Returns True with a ticket of `node`, or False if the overload of that node is over."""
        address = node.address
        waiters = self._waiters.setdefault(address, {})
        if len(waiters) >= WAITERS_MAX:
            raise overloaded_error(node)
        ticket: asyncio.Future[bool] = self._loop.create_future()
        waiters[ticket] = until_s
        if address not in self._requests:
            self._requests[address] = self._loop.create_task(self._ask_while_wanted(address))
        try:
            async with asyncio.timeout_at(until_s):
                return await ticket
        except TimeoutError:
            raise overloaded_error(node) from None
        finally:
            waiters.pop(ticket, None)

    async def close(self) -> None:
        """Fails the waiting calls with ClientClosed."""
        for waiters in self._waiters.values():
            for ticket in waiters:
                if not ticket.done():
                    ticket.set_exception(closed_error())
        if requests := list(self._requests.values()):
            for each in requests:
                each.cancel()
            await asyncio.wait(requests)

    async def _ask_while_wanted(self, address: str) -> None:
        waiters = self._waiters[address]
        try:
            while waiters:
                # A ticket that arrives after its waiter has given up would be wasted.
                transit_s = max(_TRANSIT_S_MIN, self._delays.delay_s(address))
                left_s = max(waiters.values()) - self._loop.time()
                wait_s = min(max(left_s - transit_s, left_s / 2, 0.0), _REQUEST_S_MAX)
                granted = await self._ask(address, len(waiters), wait_s)
                is_over = address not in self._delays.overloaded()
                if not granted and not is_over:
                    # With hundreds of clients, the requests alone would take half of the capacity.
                    await asyncio.sleep(min(left_s, _PAUSE_S) * self._random.uniform(*_PAUSES))
                while waiters and (granted or is_over):
                    del waiters[ticket := next(iter(waiters))]
                    if not ticket.done():
                        ticket.set_result(not is_over)
                        granted -= 1
        finally:
            del self._requests[address]

    async def _ask(self, address: str, wanted: int, wait_s: float) -> int:
        """Returns how many tickets the node at `address` has issued within `wait_s`."""
        request = batch_request(self._routing, 0, [], [])
        request.tickets_wanted, request.ticket_wait_ms = wanted, round(1000 * wait_s)
        request.work_ms = round(1000 * self._work_s)
        timeout_s = wait_s + self._delays.timer_s(_RESPONSE_S)
        try:
            response = await self._connections.to(address).call(_ASK, request, timeout_s)
        except CallFailed:
            # The node may be down. The work's own calls find out, and look for another leader.
            self._delays.record(address, 0, False)
            return 0
        self._delays.record(address, response.delay_ms, response.is_overloaded)
        return response.tickets


def overloaded_error(node: NodeInfo) -> Unavailable:
    """Returns the error for work that got no ticket from `node`."""
    return Unavailable(
        f"{OVERLOADED}: {node.node_id} ({node.address}) has no capacity for more work"
        " now; nothing was applied. Try again later, make fewer calls, or add nodes"
    )
