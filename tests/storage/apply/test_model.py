"""The state machine against a model, with all commands and steps on the same few keys.

Apply never raises, a prepared part is applied as it was promised, and equal logs give equal bytes
however they are split into rounds. KVSTORE_MODEL_EXAMPLES=N draws more logs.
"""

import os
from random import Random

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from kvstore.codec.change import ChangeStatus
from kvstore.codec.command import (
    RULES,
    OperationKind,
    RequestId,
    decode_command,
    encode_command,
    with_clock,
    with_rules,
)
from kvstore.codec.read_only import encode_read_only_refusal
from kvstore.codec.record import decode_record
from kvstore.codec.results import CommandOutcome, decode_results
from kvstore.codec.steps import ID_BYTES, StepStatus, decode_step_result, keys_of
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage import model
from tests.storage.apply.partition import operations
from tests.storage.apply.test_determinism import (
    GROUP,
    SESSIONS_MAX,
    RejectingEngine,
    everything,
    interrupted,
)
from tests.storage.commands import apply_commands
from tests.storage.model_logs import FEATURES, HELD_LOCK, KEYS, LOCKS, OperationGenerator, encoded

ENTRIES = 40
EXAMPLES = int(os.environ.get("KVSTORE_MODEL_EXAMPLES", "250"))


class ReplicaWithModel:
    """A replica and the model, which get the same log."""

    def __init__(self, random, features):
        self.random, self.model = random, model.Partition()
        self.draws = OperationGenerator(random, features, self.model)
        self.engine = MemoryEngine()
        self.state = PartitionState(self.engine, GROUP, SESSIONS_MAX)
        self.log, self.results = [], []
        self.applied = []
        """The operations, bytes and result of each command of the session."""

    def append(self, data):
        self.model.index += 1
        self.log.append(data)
        [[result]] = apply_commands(self.engine, [(self.state, [(self.model.index, data)])])
        self.results.append(result)
        return result

    def enable_history(self):
        order = encode_retention(
            RetentionCommand(is_enabled=True, previous=self.random.random() < 0.5)
        )
        self.append(encode_command(bytes([OperationKind.HISTORY]), [b""], [order]))

    def command(self, drawn, *, in_session=True, knows_intents=True):
        self.model.clock_ms += self.random.choice([0, 1, 5])
        parts = operations(*map(encoded, drawn))
        request_id = RequestId(b"C" * 16, len(self.applied) + 1, 1, 0) if in_session else None
        data = encode_command(
            parts.kinds,
            parts.keys,
            parts.arguments,
            request_id,
            timed=True,
            knows_intents=knows_intents,
        )
        data = with_clock(data, self.model.clock_ms)
        data = with_rules(data, self.model.rules)
        result = self.append(data)
        if not knows_intents and any(map(self.model.is_blocked, drawn)):
            assert decode_results(result).outcome is CommandOutcome.WINDOW_FULL
            return
        if in_session:
            self.applied.append((drawn, data, result))
        if positions := self.model.read_only_positions(drawn):
            assert result == encode_read_only_refusal(positions, "")
            return
        found = decode_results(result)
        if self.model.rules and set(parts.kinds) != {OperationKind.PUT}:
            self.model.expire_all(keys_of(decode_command(data)))
        for place, operation in enumerate(drawn):
            extra = found.extras and found.extras[place]
            self._check_result(operation, found.revisions[place], extra)

    def _check_result(self, operation, revision, extra):
        before = self.model.revision
        status = self.model.apply(operation)
        assert revision == (0 if self.model.revision == before else self.model.revision), operation
        if extra is None:
            assert status in (ChangeStatus.DONE, ChangeStatus.ABSENT), operation
        else:
            assert extra[0] == status, operation
        if isinstance(operation, model.Prepare) and status is StepStatus.DONE:
            intent = self.model.intents[model.intent_name(operation.name, operation.piece)]
            result = decode_step_result(extra)
            writes = sum(key is not None for key, *_ in intent.promised)
            assert (result.number, result.writes) == (intent.number, writes)

    def next_entry(self):
        random, chance = self.random, self.random.random()
        if chance < 0.05 and self.applied:
            _drawn, data, result = random.choice(self.applied)
            assert self.append(data) == result
        elif chance < 0.2 and self.applied:
            drawn = random.choice(self.applied[-4:])[0]
            self.command(drawn, in_session=False)
        elif chance < 0.23:
            self.enable_history()
        elif chance < 0.3:
            self.command([self.draws.of_any_client()], knows_intents=False)
        else:
            self.command([self.draws.operation() for _ in range(random.choice([1, 1, 2, 3]))])
        if random.random() < 0.1:
            self.state = PartitionState(self.engine, GROUP, SESSIONS_MAX)
        self._compare_states()

    def _compare_states(self):
        state, expected = self.state, self.model
        stored = zip(KEYS, state.get_many(KEYS), strict=True)
        assert {key: decode_record(each) for key, each in stored if each} == expected.records
        locks = [*LOCKS, HELD_LOCK]
        assert state.fence_tokens(locks) == [expected.fences.get(lock) for lock in locks]
        assert {name for name, _ in state.intents.items()} == expected.intents.keys()
        assert {
            name for name, _ in state.txn_statuses.transactions()
        } == expected.txn_statuses.keys()
        assert (state.revision, state.txn_statuses.min_start_index) == (
            expected.revision,
            expected.min_start_index,
        )
        assert {each.prefix: each.owner for each in state.read_only.entries} == expected.owners
        expiring = {(key, each.expiry_ms) for key, each in expected.records.items()}
        assert set(state.expiries.due(1 << 40, 100)) == {each for each in expiring if each[1]}


def played(seed, features, marked_from):
    """Returns a replica and its model after a random log whose entries carry rules 1 from
    position `marked_from` on, and the latest rules ten entries later."""
    twins = ReplicaWithModel(Random(seed), features)
    for place in range(ENTRIES):
        twins.model.rules = RULES if place >= marked_from + 10 else int(place >= marked_from)
        twins.next_entry()
    for name, intent in list(twins.model.intents.items()):
        twins.command([model.Resolve(name[:ID_BYTES], intent.number, 1)])
    return twins


@settings(max_examples=EXAMPLES, phases=(Phase.reuse, Phase.generate))  # a seed does not shrink
@given(
    seed=st.integers(0, 1 << 32),
    features=st.sets(st.sampled_from(FEATURES)),
    marked_from=st.sampled_from([0, ENTRIES // 2, ENTRIES]),
)
def test_a_replica_matches_the_model(seed, features, marked_from):
    check_log(seed, features, marked_from)


@pytest.mark.parametrize("features", [{"ranges"}, {"counters", "TTLs", "fences"}, set(FEATURES)])
def test_the_pieces_of_large_transactions_match_the_model(features):
    for seed in range(EXAMPLES // 8):
        check_log(seed, {"pieces", "transactions", *features}, 0)


@pytest.mark.parametrize("features", [{"commits"}, {"TTLs", "pieces"}, set(FEATURES)])
def test_exact_fences_and_permits_match_the_model(features):
    for seed in range(EXAMPLES // 5):
        check_log(seed, {"locks", "transactions", *features}, 0)


def check_log(seed, features, marked_from):
    twins = played(seed, features, marked_from)
    if not marked_from:
        for lock in set(LOCKS):
            tokens = [fence.token for *_, fence in twins.model.made if fence and fence.lock == lock]
            assert tokens == sorted(tokens), "a former holder wrote after a later one"
    engine = RejectingEngine()
    assert interrupted(engine, twins.log, Random(seed)) == twins.results
    assert everything(engine) == everything(twins.engine)
