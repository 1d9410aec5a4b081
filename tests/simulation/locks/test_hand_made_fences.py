"""Hand-made fences, such as those of older clients, share a lock with exact ones."""

import pytest

from kvstore import Fence, Fenced, Put, Unavailable
from kvstore.client.lock import lock_wait
from kvstore.cluster.levels import LEVEL
from kvstore.codec.command import encode_command
from kvstore.server.replica import proposer
from tests.simulation.locks.fenced import FAR, LOCK, NEAR, WRITES, held, recorded_tokens
from tests.simulation.stage import a_stage, key_in


@pytest.mark.parametrize("holder", [None, "named"])
@pytest.mark.parametrize("write", ["put", "run"])
def test_a_name_that_an_old_client_has_used_is_recorded_as_before(
    stage, monkeypatch, write, holder
):
    old, new = stage.program(), stage.program()
    with monkeypatch.context() as patch:
        patch.setattr(lock_wait, "EXACT_FENCES", 1 << 30)
        late = held(old).fence
    assert not late.is_exact
    new.run(new.kv.delete(LOCK))
    new.run((lock := new.kv.lock(LOCK, holder=holder)).acquire())
    fence = lock.fence
    new.run(WRITES[write](new.kv, FAR, fence))
    new.run(lock.release())
    for key in (NEAR, FAR):
        with pytest.raises(Fenced):
            old.run(old.kv.put(key, "late", fence=late))
    assert recorded_tokens(stage) == [fence.token, fence.token]


def test_a_hand_made_fence_is_refused_while_a_later_holder_has_the_lock(stage):
    program = stage.program()
    kv, lock = program.kv, held(program)
    late = Fence(LOCK.encode(), lock.token)
    program.run(lock.release())
    token = held(program).token
    with pytest.raises(Fenced) as caught:
        program.run(kv.put(NEAR, "late", fence=late))
    assert caught.value.token == token


def test_a_program_may_count_its_own_tokens_in_a_key_of_their_name(stage):
    program, epoch = stage.program(), key_in(0, "epoch/")
    program.run(program.kv.put(NEAR, ""))
    assert program.run(program.kv.put(epoch, "1", ttl=60)) > 1
    assert program.run(program.kv.put(NEAR, "own", fence=Fence(epoch.encode(), 1)))


def test_no_entry_has_the_new_rules_until_the_upgrade_has_ended(monkeypatch):
    """A leader also proposes entries of its own, such as resolves ahead of a client's write."""
    monkeypatch.setattr(proposer, "resolves_ahead", lambda *_: [encode_command(b"", [], [])])
    with a_stage(old_nodes=["n3"]) as stage:
        program = stage.program()
        for each in (0, 1):
            stage.transfer(each, stage.cluster.machines["n1"])
        program.run(program.kv.transaction([], [Put(NEAR, "1"), Put(FAR, "1")]))
        stage.wait(1)
        assert stage.cluster.kernel.violation is None


def test_fences_are_hand_made_until_the_upgrade_has_ended():
    with a_stage(old_nodes=["n3"]) as stage:
        program, node = stage.program(), stage.cluster.machines["n3"]
        lock = held(program)
        assert lock.fence == Fence(LOCK.encode(), lock.token)
        for write in WRITES.values():
            program.run(program.kv.put(NEAR, "1"))
            with pytest.raises(Unavailable, match="finish the upgrade"):
                program.run(
                    write(program.kv, NEAR, Fence(LOCK.encode(), lock.token, is_exact=True))
                )
        node.level = LEVEL
        node.kill()
        node.start()
        stage.wait(10)
        program.run(program.kv.put(FAR, "1", fence=lock.fence))
        program.run(lock.release())
        assert held(program).fence.is_exact
