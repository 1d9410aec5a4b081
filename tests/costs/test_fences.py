"""What an exact fence adds to the cost of a put."""

from kvstore import Fence
from tests.costs.everyday import CASES, VALUE, a_meter


async def put_in_two_partitions(kv, number, _fence):
    async with kv.begin() as txn:
        txn.put(f"{{near}}{number}", VALUE)
        txn.put(f"{{far}}{number}", VALUE)


def put_with(tag, own_fence=None):
    return lambda kv, number, fence: kv.put(f"{{{tag}}}{number}", VALUE, fence=own_fence or fence)


def test_an_exact_fence_is_free_near_its_lock_and_cheaper_than_a_transaction_elsewhere(monkeypatch):
    def lines_of(call):
        # Each call gets a new cluster, so that it meets the same periodic work of the nodes.
        with a_meter("16 partitions, 10 calls/s") as meter:
            program = meter._program
            program.run((lock := program.kv.lock("{near}lock", ttl=3600)).acquire())
            monkeypatch.setitem(CASES, "call", lambda kv, number: call(kv, number, lock.fence))
            totals, _ = meter.cost_of("call")
        return totals["client lines"] + totals["node lines"]

    assert lines_of(put_with("near")) <= 1.03 * lines_of(put_with("near", Fence(b"counted", 1)))
    assert lines_of(put_with("far")) <= lines_of(put_in_two_partitions)
