"""A TTL that is long gone does not keep followers checking keys for expiry."""

from tests.simulation.stage import a_stage, key_in, replica_of


def test_followers_stop_looking_for_expired_keys_once_there_are_none():
    with a_stage() as stage:
        program, key = stage.program(), key_in(0)
        program.run(program.kv.put(key, "brief", ttl=1))
        stage.wait(3)
        program.run(program.kv.delete(key))
        stage.wait(1)
        states = [replica_of(node, 0).state for node in stage.cluster.nodes]
        assert not any(each.expiries.may_be_due(each.clock_ms) for each in states)
