"""Nodes clean up after a dead client on time in an overload, and with few log entries."""

import asyncio

from kvstore.codec.command import OperationKind, kinds_of
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.simulation.overload.load import (
    a_load,
    listing,
    on_both_listing_paths,
    transfer,
)


def holds(kind):
    def has_step(_node, request):
        is_write = isinstance(request, kv_pb2.BatchRequest) and request.kinds[:1] == [
            kv_pb2.SECTION_KIND_WRITE
        ]
        return is_write and any(kind & set(kinds_of(body)) for body in request.bodies)

    return has_step


def intents(load):
    replicas = [each for node in load.cluster.nodes for each in node.host.replicas.values()]
    return sum(len(each.state.intents) for each in replicas if each.is_leader and each.state)


def die_before(load, steps, transfers):
    """Lets a client die when its `transfers` have been held back at one of `steps`."""
    program = load.stage.program(timeout_s=30)
    program.holds = holds(steps)
    pick = load.cluster.kernel.random("dying").randrange

    async def all_transfers():
        await asyncio.gather(*(transfer(program.kv, pick) for _ in range(transfers)))

    program.start(all_transfers())
    load.stage.until(lambda: program.held and intents(load))
    load.stage.wait(0.1)
    program.end_process()


@on_both_listing_paths
def test_an_undecided_transaction_is_aborted_after_two_seconds_in_an_overload(call, factor):
    with a_load(8) as load:
        load.limit()
        load.offer(call, 150 * factor, 3)
        load.start_arrivals(call, 150 * factor, 20)
        die_before(load, {OperationKind.COMMIT, OperationKind.RENEW}, 3)
        died_s = load.now_s
        load.stage.until(lambda: not intents(load))
        assert load.clients[0]._is_overloaded()
        # Asking, aborting and resolving take one call each. Beside merged listings, these calls
        # queue for longer, and the bound is that of docs/use/transactions.md.
        assert load.now_s - died_s < (10 if call is listing else 2 + 3)


def test_the_committed_intents_of_a_dead_client_share_their_entries():
    with a_load(1, partitions=4) as load:
        for node in load.cluster.nodes:
            node.disk_speed.added_s = 0.02
        die_before(load, {OperationKind.RESOLVE}, 200)
        for node in load.cluster.nodes:
            node.disk_speed.added_s = 0.4  # a resolve outlasts several checks
        left, entries = intents(load), load.entries()
        assert left > 100
        load.stage.until(lambda: not intents(load))
        load.stage.wait(3)
        assert load.entries() - entries < 30
