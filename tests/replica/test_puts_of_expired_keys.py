"""A plain put of a key whose TTL has ended creates a new key, wherever that TTL is recorded."""

import pytest

from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind
from kvstore.codec.record import decode_record
from kvstore.server.replica import expiry
from kvstore.server.replica.requests import SectionStatus
from tests.replica.participant import GROUP, Participant, command_of, prepare, resolve
from tests.storage.apply.partition import put

KEY = b"key"


def put_with_ttl(key=KEY, ttl_ms=1):
    return OperationKind.CHANGE, key, encode_change(Mutation(Action.PUT, b"old", ttl_ms=ttl_ms))


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(expiry, "EXPIRED_PER_TICK_MAX", 0)  # as behind a backlog of expiries
    return Participant()


def version(world):
    record = decode_record(world.replica.state.get_many([KEY])[0])
    assert record.value == b"new"
    return record.version


def test_a_put_replaces_a_stored_key_that_has_expired(world):
    world.do(put_with_ttl())
    world.tick()
    world.do(put(KEY, b"new"))
    assert version(world) == 1


def test_a_put_replaces_a_key_that_has_expired_while_its_write_was_prepared(world):
    intent = world.step(prepare(b"T", put_with_ttl())).number
    world.tick()
    world.write(GROUP, command_of(resolve(b"T", intent)), world.leader)
    world.do(put(KEY, b"new"))
    assert version(world) == 1


def test_a_put_replaces_a_key_that_has_expired_while_its_write_was_in_flight(world):
    world.isolate(world.leader)
    world.send(put_with_ttl())
    world.tick()
    written = world.send(put(KEY, b"new"))
    world.heal()
    world.until(lambda: written.status is not None)
    assert version(world) == 1


def test_a_put_beside_expired_keys_continues_a_live_key_with_one_log_entry(world):
    world.do(put_with_ttl(ttl_ms=60_000), put_with_ttl(b"other"))
    world.tick()
    before = world.replica.core.last_index
    world.do(put(KEY, b"new"))
    assert (version(world), world.replica.core.last_index) == (2, before + 1)


def test_a_new_leader_proposes_a_held_put_as_soon_as_it_has_applied_earlier_terms(world):
    successor = world.members[world.follower].host.replicas[GROUP]
    world.send(put(KEY, b"old"))
    world.host.transfer_leadership(GROUP, world.follower)
    while not successor.is_leader:
        world.soon.popleft()()
    world.isolate(world.leader)  # its acknowledgement would start another round
    written = world.write(GROUP, command_of(put(KEY, b"new")), world.follower)
    world.run()
    assert written.status is SectionStatus.OK
