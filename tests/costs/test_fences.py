"""What an exact fence adds to the cost of a put."""

from kvstore import Fence
from tests.costs.everyday import CASES, VALUE, a_meter


async def put_in_two_partitions(kv, number):
    async with kv.begin() as txn:
        txn.put(f"{{near}}{number}", VALUE)
        txn.put(f"{{far}}{number}", VALUE)


def test_an_exact_fence_is_free_near_its_lock_and_cheaper_than_a_transaction_elsewhere(monkeypatch):
    with a_meter("16 partitions, 10 calls/s") as meter:
        program = meter._program
        program.run((lock := program.kv.lock("{near}lock", ttl=3600)).acquire())

        def lines_of(call):
            monkeypatch.setitem(CASES, "call", call)
            totals, _ = meter.cost_of("call")
            return totals["client lines"] + totals["node lines"]

        def put_with(fence, tag):
            return lambda kv, number: kv.put(f"{{{tag}}}{number}", VALUE, fence=fence)

        hand_made = lines_of(put_with(Fence(b"counted", 1), "near"))
        assert lines_of(put_with(lock.fence, "near")) <= 1.03 * hand_made
        assert lines_of(put_with(lock.fence, "far")) <= lines_of(put_in_two_partitions)
