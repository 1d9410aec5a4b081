"""The blocking client's fenced writes, which start in the calling thread, on a real node."""

import pickle

import pytest

from kvstore import BatchFailed, Client, Codec, Fenced, LocalCluster
from tests.simulation.locks.fenced import FAR, LOCK, NEAR, THIRD, WRITES

pytestmark = pytest.mark.process


def put_in_block(kv, key, fence, *, read=None, others=0):
    with kv.begin(fence=fence) as txn:
        if read:
            txn.get(read)
        for each in (key, *(f"{{{key}}}{number}" for number in range(others))):
            txn.put(each, "2")


BLOCKING_WRITES = WRITES | {
    "begin": put_in_block,
    "begin across partitions": lambda kv, key, fence: put_in_block(kv, key, fence, read=THIRD),
    "run": lambda kv, key, fence: kv.run(lambda txn: txn.put(key, "2"), fence=fence),
    "run in pieces": lambda kv, key, fence: put_in_block(kv, key, fence, others=1100),
    "put if the decoded value is None": lambda kv, key, fence: kv.with_codec(Codec.JSON).put(
        key, 2, if_value=None, fence=fence
    ),
}


def test_each_write_of_the_blocking_client_works_exactly_while_the_lock_is_held():
    with LocalCluster(1, partitions=4) as cluster, Client(cluster.endpoints, timeout_s=60) as kv:
        with kv.lock(LOCK, ttl=600) as lock:
            fence = pickle.loads(pickle.dumps(lock.fence))
            for key in (NEAR, FAR):
                for name, write in BLOCKING_WRITES.items():
                    before = kv.put(key, "null" if "decoded" in name else "1")
                    write(kv, key, fence)
                    record = kv.get_record(key)
                    assert record is None or record.mod_revision > before, name
        for key in (NEAR, FAR):
            for name, write in BLOCKING_WRITES.items():
                before = kv.put(key, "null" if "decoded" in name else "1")
                with pytest.raises((Fenced, BatchFailed)) as caught:
                    write(kv, key, fence)
                assert isinstance(caught.value.__cause__ or caught.value, Fenced), name
                assert kv.get_record(key).mod_revision == before, name
