"""The meta group's state: the cluster map, as of the applied index."""

import pytest

from kvstore.cluster.ids import META_GROUP, GroupId, Index, PartitionId, ReplicaId, Term
from kvstore.cluster.partition.meta import BootstrapCluster, SetPreferredLeaders
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import encode_configuration
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.meta import encode_meta_command
from kvstore.errors import InvariantViolation
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.security.access import AccessChange, User
from kvstore.security.access_format import encode_access_change
from kvstore.server.storage.apply.meta_machine import MetaStateMachine
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.keys import replica_end, replica_prefix
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.position import load_position
from tests.cluster.partition.maps import map_of
from tests.storage.commands import apply_commands, command, put

MAP = map_of(3)
BOOTSTRAP = encode_meta_command(BootstrapCluster(MAP))
OTHER_LEADER = encode_meta_command(SetPreferredLeaders({PartitionId(0): ReplicaId(2)}))


def entry(index: int, data: bytes, kind: EntryKind = EntryKind.NORMAL) -> Entry:
    return Entry(Index(index), Term(3), kind, data)


def test_there_is_no_map_before_bootstrap(engine: Engine) -> None:
    meta = MetaStateMachine(engine)
    assert (meta.applied_index, meta.map) == (0, None)
    assert not meta.apply([entry(1, b"")])
    assert (MetaStateMachine(engine).applied_index, meta.map) == (1, None)


def test_the_applied_map_survives_a_restart(engine: Engine) -> None:
    meta = MetaStateMachine(engine)
    assert meta.apply([entry(1, b""), entry(2, BOOTSTRAP)])
    assert meta.map == MetaStateMachine(engine).map == MAP
    assert meta.apply([entry(3, OTHER_LEADER)])
    again = MetaStateMachine(engine)
    assert again.map == meta.map != MAP
    assert again.applied_index == 3


@pytest.mark.parametrize("index", [0, 1, 3])
def test_an_entry_that_is_not_the_next_one_breaks_an_invariant(engine: Engine, index: int) -> None:
    meta = MetaStateMachine(engine)
    meta.apply([entry(1, BOOTSTRAP)])
    with pytest.raises(InvariantViolation):
        meta.apply([entry(index, OTHER_LEADER)])
    assert (meta.applied_index, meta.map) == (1, MAP)


def test_applied_index_and_map_are_written_in_one_batch() -> None:
    engine = MemoryEngine()
    meta = MetaStateMachine(engine)
    meta.apply([entry(1, BOOTSTRAP)])
    engine.flush()
    meta.apply([entry(2, OTHER_LEADER)])
    found = MetaStateMachine(engine.after_crash())
    assert (found.applied_index, found.map) == (1, MAP)


def test_the_meta_group_is_stored_separately_from_the_partitions(engine: Engine) -> None:
    MetaStateMachine(engine).apply([entry(1, BOOTSTRAP)])
    state = PartitionState(engine, GroupId(1))
    assert state.applied_index == 0
    apply_commands(engine, [(state, [(1, command([put(b"k")]))])])
    assert MetaStateMachine(engine).map == MAP


def test_term_and_members_are_kept_beside_the_map(engine: Engine) -> None:
    members = Configuration(frozenset({ReplicaId(1), ReplicaId(2)}))
    meta = MetaStateMachine(engine)
    meta.apply([entry(1, encode_configuration(members), EntryKind.MEMBERSHIP)])
    meta.apply([entry(2, BOOTSTRAP)])
    position = load_position(engine, META_GROUP)
    assert (position.applied_index, position.term, position.configuration) == (2, 3, members)


def records_of(engine: Engine) -> int:
    start, end = replica_prefix(META_GROUP, 0), replica_end(META_GROUP, 0)
    return len(engine.scan(start, end, limit=100, bytes_max=1 << 20, keys_only=True).keys)


def test_users_and_roles_are_kept_beside_the_map_once_there_are_any(engine: Engine) -> None:
    meta = MetaStateMachine(engine)
    assert meta.apply([entry(1, BOOTSTRAP)])
    before = records_of(engine)
    change = AccessChange(0, users={"alice": User("alice")})
    assert not meta.apply([entry(2, encode_access_change(change))])
    assert list(meta.access.users) == ["alice"]
    assert meta.map == MAP
    assert records_of(engine) == before + 1
    assert MetaStateMachine(engine).access == meta.access


def test_the_first_of_two_access_changes_for_one_epoch_wins() -> None:
    meta = MetaStateMachine(MemoryEngine())
    alice, bob = (AccessChange(0, users={name: User(name)}) for name in ("alice", "bob"))
    meta.apply([entry(1, encode_access_change(alice)), entry(2, encode_access_change(bob))])
    assert (meta.access.epoch, list(meta.access.users)) == (1, ["alice"])
