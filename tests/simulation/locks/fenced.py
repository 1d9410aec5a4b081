"""A lock, keys near it and far from it, and every way to write such a key with a fence."""

from kvstore import Compare, Put
from kvstore.client.txn.commit.two_phase import TwoPhaseCommit
from kvstore.client.txn.large.large_commit import LargeCommit
from tests.simulation.stage import key_in, replica_of

LOCK, NEAR, FAR, THIRD = key_in(0, "lock/"), key_in(0), key_in(1), key_in(2)


def _put_in_run(kv, keys, fence, read=None):
    async def body(txn):
        if read:
            await txn.get(read)
        for key in keys:
            txn.put(key, "2")

    return kv.run(body, fence=fence)


async def _put_in_block(kv, key, fence):
    async with kv.begin(fence=fence) as txn:
        txn.put(key, "2")


WRITES = {
    "put": lambda kv, key, fence: kv.put(key, "2", fence=fence),
    "put if it exists": lambda kv, key, fence: kv.put(key, "2", if_exists=True, fence=fence),
    "apply": lambda kv, key, fence: kv.apply(Put(key, "2"), fence=fence),
    "delete": lambda kv, key, fence: kv.delete(key, fence=fence),
    "touch": lambda kv, key, fence: kv.touch(key, 99, fence=fence),
    "increment": lambda kv, key, fence: kv.increment(key, fence=fence),
    "append": lambda kv, key, fence: kv.append(key, "2", fence=fence),
    "update": lambda kv, key, fence: kv.update(key, lambda old: old + b"2", fence=fence),
    "put_many": lambda kv, key, fence: kv.put_many({key: "2"}, fence=fence),
    "delete_many": lambda kv, key, fence: kv.delete_many([key], fence=fence),
    "delete_range": lambda kv, key, fence: kv.delete_range(prefix=key, fence=fence),
    "transaction": lambda kv, key, fence: kv.transaction(
        [Compare.absent(key)], [], [Put(key, "2")], fence=fence
    ),
    "transaction across partitions": lambda kv, key, fence: kv.transaction(
        [Compare.absent(THIRD)], [Put(key, "2")], fence=fence
    ),
    "begin": _put_in_block,
    "run": lambda kv, key, fence: _put_in_run(kv, [key], fence, read=THIRD),
    "run in pieces": lambda kv, key, fence: _put_in_run(
        kv, [key, *(f"{{{key}}}{n}" for n in range(1100))], fence
    ),
}
"""The first word of each name is the client's method."""


def held(program, ttl=10, name=LOCK):
    lock = program.kv.lock(name, ttl=ttl, timeout_s=50)
    program.run(lock.acquire())
    return lock


def state_of(stage, partition):
    return replica_of(stage.leader(partition), partition).state


def recorded_tokens(stage):
    """Returns the record of LOCK in the partitions of NEAR and FAR."""
    return [state_of(stage, each).fence_tokens([LOCK.encode()])[0] for each in (0, 1)]


def after_prepares(monkeypatch, write, action):
    """Makes the commits or permits of `write` await `action(run)` after their prepares."""
    owner = LargeCommit if write == "run in pieces" else TwoPhaseCommit
    prepare = owner._prepare

    async def prepare_and_act(run, partitions):
        results = await prepare(run, partitions)
        await action(run)
        return results

    monkeypatch.setattr(owner, "_prepare", prepare_and_act)


def stalled(stage, monkeypatch, program, write, fence, key=FAR):
    """Starts `write` of `key`, and holds back the requests of `program` once it has its permit."""

    async def stall(_run):
        program.holds = lambda _node, _request: True

    with monkeypatch.context() as patch:
        after_prepares(patch, write, stall)
        task = program.start(WRITES[write](program.kv, key, fence))
        stage.until(lambda: program.held)
    return task
