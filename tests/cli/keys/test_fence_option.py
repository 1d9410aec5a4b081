"""With --fence, each writing command works exactly while the fence's lock is held."""

import shlex

from kvstore import Client

WRITES = [
    "put {job}a 1",
    "increment {job}a",
    "append {job}a 1",
    "touch {job}a --ttl 1h",
    "txn --then 'put {job}a 2'",
    "delete {job}a",
    "delete {job}a {job}b",
    "delete-range --prefix {job}",
]
DATA = {b"{job}a": b"0", b"{job}b": b"0"}


def test_each_write_needs_the_lock_of_its_fence(kvstore, background):
    with Client(background.cluster.endpoints, timeout_s=60) as kv:
        with kv.lock("job", ttl=600) as lock:
            option = "--fence", lock.fence.to_text()
            for write in WRITES:
                kv.put_many(DATA)
                assert kvstore(*shlex.split(write), *option).code == 0, write
        kv.put_many(DATA)
        for write in WRITES:
            result = kvstore(*shlex.split(write), *option)
            assert (result.code, "released or lost" in result.err) == (6, True), write
        assert kv.get_many(DATA) == DATA


def test_a_variable_that_is_not_set_and_a_fence_inside_a_transaction_are_refused(kvstore):
    result = kvstore("put", "a", "1", "--fence", "")
    assert (result.code, "KVSTORE_LOCK_FENCE" in result.err) == (2, True)
    result = kvstore("txn", "--then", "put a 1 --fence exact-1-61")
    assert (result.code, "give it to txn itself" in result.err) == (2, True)
