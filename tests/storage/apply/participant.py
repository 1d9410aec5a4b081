"""A partition in memory that takes the steps of two-phase commit."""

from kvstore.codec.change import ChangeStatus, decode_change_result
from kvstore.codec.command import OperationKind
from kvstore.codec.steps import (
    Commit,
    Prepare,
    Resolve,
    StepResult,
    decode_step_result,
    encode_abort,
    encode_commit,
    encode_prepare,
    encode_resolve,
)
from kvstore.codec.transaction import (
    Comparison,
    Operations,
    PartitionTransaction,
)
from tests.storage.apply.partition import (
    K,
    Partition,
    Step,
    operations,
    put,
)

T, U = b"T" * 16, b"U" * 16
PRIMARY = b"home"


class Participant(Partition):
    """A partition that takes part in transactions over several."""

    def __init__(self) -> None:
        super().__init__()
        self.do(put(K, b"old"))

    def step(self, kind: OperationKind, argument: bytes, clock_ms: int | None = None) -> StepResult:
        results = self.do((kind, K, argument), clock_ms=clock_ms)
        assert results.extras is not None
        assert results.extras[0] is not None
        return decode_step_result(results.extras[0])

    def prepare(
        self,
        *steps: Step,
        name: bytes = T,
        reads: tuple[Comparison, ...] = (),
        clock_ms: int = 1000,
    ) -> StepResult:
        transaction = PartitionTransaction(reads, operations(*steps), Operations())
        step = Prepare(name, 1000, PRIMARY, transaction)
        return self.step(OperationKind.PREPARE, encode_prepare(step), clock_ms)

    def commit(
        self,
        *steps: Step,
        name: bytes = T,
        start_index: int = 1 << 40,
        reads: tuple[Comparison, ...] = (),
        writes: int = 1,
    ) -> StepResult:
        transaction = PartitionTransaction(reads, operations(*steps), Operations())
        step = Commit(name, start_index, writes, [7], [b"elsewhere"], transaction)
        return self.step(OperationKind.COMMIT, encode_commit(step), 1000)

    def resolve(self, intent: int, writes: int, name: bytes = T) -> StepResult:
        return self.step(OperationKind.RESOLVE, encode_resolve(Resolve(name, intent, writes)))

    def abort(self, name: bytes = T) -> StepResult:
        return self.step(OperationKind.ABORT, encode_abort(name))

    def status(self, *steps: Step) -> list[ChangeStatus | None]:
        """Applies `steps` and returns their statuses; None stands for a successful put or
        delete."""
        extras = self.do(*steps).extras or [None] * len(steps)
        return [None if extra is None else decode_change_result(extra).status for extra in extras]
