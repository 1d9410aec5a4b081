"""A partition in memory, and builders for the operations that it applies."""

from struct import pack
from typing import Any

from kvstore.cluster.ids import GroupId
from kvstore.codec.change import (
    Action,
    ChangeResult,
    ChangeStatus,
    Mutation,
    append_operand,
    decode_change_result,
    encode_change,
    increment_operand,
)
from kvstore.codec.command import RULES, OperationKind, encode_command, with_clock, with_rules
from kvstore.codec.record import Record, decode_record
from kvstore.codec.results import Results, decode_results
from kvstore.codec.transaction import (
    BranchResult,
    Comparison,
    Operations,
    PartitionTransaction,
    decode_branch_result,
    encode_transaction,
)
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage.commands import apply_commands

GROUP = GroupId(1)
K = b"key"
Step = tuple[OperationKind, bytes, bytes]


def put(key: bytes, value: bytes) -> Step:
    return OperationKind.PUT, key, value


def delete(key: bytes) -> Step:
    return OperationKind.DELETE, key, b""


def get(key: bytes) -> Step:
    return OperationKind.GET, key, b""


def change(key: bytes, action: Action, operand: bytes = b"", **conditions: Any) -> Step:
    return OperationKind.CHANGE, key, encode_change(Mutation(action, operand, **conditions))


def increment(key: bytes, by: int, initial: int = 0, **conditions: Any) -> Step:
    return change(key, Action.INCREMENT, increment_operand(by, initial), **conditions)


def append(key: bytes, suffix: bytes, limit: int = 100, **conditions: Any) -> Step:
    return change(key, Action.APPEND, append_operand(limit, suffix), **conditions)


def expire(key: bytes, expiry_ms: int) -> Step:
    return OperationKind.EXPIRE, key, pack("<Q", expiry_ms)


def operations(*steps: Step) -> Operations:
    return Operations(
        bytes(kind for kind, _, _ in steps),
        [key for _, key, _ in steps],
        [argument for _, _, argument in steps],
    )


def transaction(
    comparisons: list[Comparison], then: list[Step], otherwise: list[Step] | None = None
) -> Step:
    encoded = encode_transaction(
        PartitionTransaction(comparisons, operations(*then), operations(*(otherwise or [])))
    )
    return OperationKind.TRANSACTION, K, encoded


class Partition:
    """A partition that applies one command at a time."""

    tags_rules_version = False

    def __init__(self) -> None:
        self.engine = MemoryEngine()
        self.state = PartitionState(self.engine, GROUP)

    def do(self, *steps: Step, clock_ms: int | None = None) -> Results:
        parts = operations(*steps)
        data = encode_command(parts.kinds, parts.keys, parts.arguments, timed=clock_ms is not None)
        if clock_ms is not None:
            data = with_clock(data, clock_ms)
        work = [
            (
                self.state.applied_index + 1,
                with_rules(data, RULES) if self.tags_rules_version else data,
            )
        ]
        [[result]] = apply_commands(self.engine, [(self.state, work)])
        results = decode_results(result)
        assert isinstance(results, Results)
        return results

    def result_of(self, step: Step, clock_ms: int | None = None) -> ChangeResult:
        results = self.do(step, clock_ms=clock_ms)
        assert results.extras is not None
        assert results.extras[0] is not None
        result = decode_change_result(results.extras[0])
        assert (results.revisions[0] > 0) == (result.status is ChangeStatus.DONE)
        return result

    def decide(self, step: Step) -> BranchResult:
        results = self.do(step)
        assert results.extras is not None
        assert results.extras[0] is not None
        return decode_branch_result(results.extras[0])

    def record(self, key: bytes = K) -> Record | None:
        (stored,) = self.state.get_many([key])
        return None if stored is None else decode_record(stored)

    def value(self, key: bytes = K) -> bytes | None:
        record = self.record(key)
        return None if record is None else record.value
