"""The synchronous client earns tickets, also for work that ends in the calling thread."""

import asyncio

from kvstore import Client


async def test_an_update_earns_the_ticket_for_the_next(cluster):
    is_overloaded = False

    async def report_a_delay(node, request, _context):
        response = node.honest(request)
        response.delay_ms, response.is_overloaded = 60, is_overloaded
        return response

    def update():
        nonlocal is_overloaded
        with Client(cluster.endpoints, timeout_s=20) as kv:
            for number in range(20):
                is_overloaded = number > 5
                kv.update("key", lambda old: (old or b"") + b"x")
            return kv.get("key")

    cluster.lead_all(1).always = report_a_delay  # and never issue a ticket
    assert await asyncio.to_thread(update) == 20 * b"x"
