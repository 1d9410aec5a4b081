"""A node whose log other leaders keep busy still serves its own partitions."""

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
