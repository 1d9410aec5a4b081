"""A log yields the same bytes however it is split into rounds, and whatever interrupts them."""

from random import Random

import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from kvstore.cluster.ids import GroupId
from kvstore.codec.change import Action, Mutation, encode_change, increment_operand
from kvstore.codec.command import OperationKind, RequestId, encode_command, with_clock
from kvstore.codec.locks import Fence
from kvstore.codec.transaction import (
    Comparison,
    Operations,
    PartitionTransaction,
    Relation,
    Subject,
    encode_transaction,
)
from kvstore.codec.watch.history import RetentionCommand, encode_retention
from kvstore.errors import ResourceExhausted
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.apply.header_cache import HeaderCache
from kvstore.server.storage.engine.engine import WriteBatch
from kvstore.server.storage.engine.keys import replica_end, replica_prefix
from kvstore.server.storage.state.history import HistoryPage
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage.commands import apply_commands
from tests.storage.model import OPERANDS

GROUP = GroupId(1)
SESSIONS_MAX = 2
Step = tuple[OperationKind, bytes, bytes]

keys = st.sampled_from([b"a", b"b", b"c"])
values = st.sampled_from([b"", b"1", b"-9", b"x"])
ttls = st.none() | st.integers(1, 30)
fences = st.none() | st.builds(Fence, st.just(b"lock"), st.integers(1, 4))


@st.composite
def changes(draw: st.DrawFn) -> bytes:
    action = draw(st.sampled_from(Action))
    operand = {
        Action.PUT: draw(values),
        Action.INCREMENT: increment_operand(draw(st.integers(-3, 3)), 0),
    }.get(action, OPERANDS[action][-1])
    return encode_change(
        Mutation(
            action,
            operand,
            draw(st.sampled_from([False, False, False, True])),
            draw(st.none() | st.integers(0, 5)),
            draw(st.none() | values),
            draw(ttls) if action is not Action.DELETE else None,
            draw(st.booleans()),
            draw(fences),
        )
    )


puts = st.tuples(st.just(OperationKind.PUT), keys, values)
deletes = st.tuples(st.just(OperationKind.DELETE), keys, st.just(b""))
changed = st.tuples(st.just(OperationKind.CHANGE), keys, changes())
gets = st.tuples(st.just(OperationKind.GET), keys, st.just(b""))
expired = st.tuples(
    st.just(OperationKind.EXPIRE), keys, st.integers(0, 60).map(lambda n: n.to_bytes(8, "little"))
)


def columns(steps: list[Step]) -> tuple[bytes, list[bytes], list[bytes]]:
    return bytes(s[0] for s in steps), [s[1] for s in steps], [s[2] for s in steps]


@st.composite
def transactions(draw: st.DrawFn) -> Step:
    steps = st.lists(st.one_of(puts, deletes, changed, gets), max_size=3)
    comparison = Comparison(
        draw(keys), Subject.VALUE, draw(st.sampled_from(Relation)), draw(values)
    )
    made = PartitionTransaction(
        [comparison], Operations(*columns(draw(steps))), Operations(*columns(draw(steps)))
    )
    return OperationKind.TRANSACTION, comparison.key, encode_transaction(made)


retention_commands = st.builds(
    RetentionCommand,
    st.sampled_from([True, True, True, False]),
    st.integers(0, 20),
    st.booleans(),
)


@st.composite
def retention_entries(draw: st.DrawFn) -> bytes:
    """Draws a leader's retention command."""
    argument = encode_retention(draw(retention_commands))
    data = encode_command(bytes([OperationKind.HISTORY]), [b""], [argument], timed=True)
    return with_clock(data, draw(st.integers(0, 40)))


@st.composite
def commands(draw: st.DrawFn) -> bytes:
    simple = [puts, deletes]
    others = [*simple, changed, transactions(), expired]
    kinds = draw(st.sampled_from([simple, [*simple, expired], others]))
    steps = draw(st.lists(st.one_of(*kinds), min_size=1, max_size=4))
    sequence = draw(st.integers(1, 6))
    request_id = RequestId(
        bytes(15) + bytes([draw(st.integers(1, 4))]),
        sequence,
        draw(st.integers(1, sequence)),
        draw(st.integers(0, 12)),
    )
    data = encode_command(*columns(steps), draw(st.none() | st.just(request_id)), timed=True)
    return with_clock(data, draw(st.integers(0, 40)))


class RejectingEngine(MemoryEngine):
    """An engine that rejects writes as if it were full, while `refuses` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.refuses = False

    def write(self, batch: WriteBatch) -> None:
        if self.refuses:
            raise ResourceExhausted("no room")
        super().write(batch)


def everything(engine: MemoryEngine) -> dict[bytes, bytes]:
    start, end = replica_prefix(GROUP, 0), replica_end(GROUP, 0)
    page = engine.scan(start, end, limit=10**6, bytes_max=1 << 30)
    return dict(zip(page.keys, page.values, strict=True))


def one_by_one(engine: MemoryEngine, log: list[bytes]) -> list[bytes]:
    state = PartitionState(engine, GROUP, SESSIONS_MAX)
    return [
        apply_commands(engine, [(state, [(index, data)])])[0][0]
        for index, data in enumerate(log, 1)
    ]


def interrupted(engine: RejectingEngine, log: list[bytes], random: Random) -> list[bytes]:
    state, headers = PartitionState(engine, GROUP, SESSIONS_MAX), HeaderCache()
    results: list[bytes] = []
    while len(results) < len(log):
        taken = list(enumerate(log, 1))[len(results) :][: random.randint(1, 5)]
        if random.random() < 0.2:
            engine.refuses = True
            with pytest.raises(ResourceExhausted):
                apply_commands(engine, [(state, taken)], headers)
            engine.refuses = False
        if random.random() < 0.2:
            state, headers = PartitionState(engine, GROUP, SESSIONS_MAX), HeaderCache()
        results += apply_commands(engine, [(state, taken)], headers)[0]
        assert history_pages(state) == history_pages(PartitionState(engine, GROUP, SESSIONS_MAX))
    return results


def history_pages(state: PartitionState) -> list[HistoryPage]:
    """Returns what a read of the history finds after each possible revision."""
    since = state.history.since
    places = () if since is None else range(since, state.revision + 1)
    return [state.history.read(after, 1 << 20) for after in places]


@settings(
    max_examples=75,
    phases=(Phase.explicit, Phase.reuse, Phase.generate),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
)
@given(
    st.lists(commands() | commands() | commands() | retention_entries(), max_size=25),
    st.randoms(use_true_random=False),
)
def test_apply_is_deterministic_across_batch_splits_restarts_and_rejected_writes(
    log: list[bytes], random: Random
) -> None:
    plain, engine = MemoryEngine(), RejectingEngine()
    assert one_by_one(plain, log) == interrupted(engine, log, random)
    assert everything(engine) == everything(plain)
