"""A node whose log other leaders keep busy still serves its own partitions."""

import asyncio

from tests.simulation.clusters import PARTITIONS
from tests.simulation.stage import a_stage, key_in


async def keep_putting(kv, key):
    while True:
        await kv.put(key, "value")


def test_the_node_with_the_slowest_disk_writes_and_expires_keys_promptly():
    with a_stage(seed=1) as stage:
        slow, key, user = stage.leader(0), key_in(0), stage.program()
        slow.disk_speed.latency_s_mean = 0.02
        for partition in range(PARTITIONS):
            if stage.leader(partition) is not slow:
                other = stage.program()
                other.start(keep_putting(other.kv, key_in(partition)))
        stage.wait(0.2)
        for _ in range(8):
            user.run(user.kv.put(key, "value", ttl=0.1, timeout_s=0.3))
            stage.wait(0.1)
        stage.wait(0.3)
        assert user.run(user.kv.get(key)) is None
        assert stage.leader(0) is slow


async def time_of_gets(kv, key, count):
    loop = asyncio.get_running_loop()
    began_s = loop.time()
    for _ in range(count):
        await kv.get(key)
    return loop.time() - began_s


def test_gets_do_not_wait_for_the_slow_disk_of_their_leader():
    with a_stage(seed=1) as stage:
        slow, key = stage.leader(0), key_in(0)
        reader, writer = stage.program(), stage.program()
        on_fast_disk_s = reader.run(time_of_gets(reader.kv, key, 50))
        slow.disk_speed.latency_s_mean = 0.05
        writer.start(keep_putting(writer.kv, key))
        stage.wait(0.2)
        assert reader.run(time_of_gets(reader.kv, key, 50)) < 2 * on_fast_disk_s
        assert stage.leader(0) is slow
