"""The time for which a node's machine was suspended counts towards the age of its stale reads."""

import pytest

from kvstore import KVStoreError, Stale
from tests.simulation.stage import a_stage

SUSPENDED_S = 10


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_stale_read_is_as_old_as_the_suspension_of_its_node(role, monkeypatch):
    with a_stage(partitions=1) as stage:
        program = stage.program(timeout_s=1)

        def read(max_staleness_s):
            return program.run(program.kv.read("price", consistency=Stale(max_staleness_s)))

        program.run(program.kv.put("price", "old"))
        leader = stage.leader(0)
        sleeper = leader if role == "leader" else stage.others(leader)[0]
        assert sleeper.name in {read(3).receipt.node for _ in range(30)}
        for other in stage.others(sleeper):
            other.kill()

        # As on Linux, only the boot clock has run on.
        boot_us = sleeper.boot_us
        monkeypatch.setattr(sleeper, "boot_us", lambda: boot_us() + SUSPENDED_S * 1_000_000)
        with pytest.raises(KVStoreError):
            read(3)
        assert read(3 * SUSPENDED_S).value == b"old"
