"""Compare-then-write transactions: their validation, encoding and results."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, cast

from kvstore.codec.byteslist import CodecError
from kvstore.codec.change import decode_change_result
from kvstore.codec.command import OperationKind
from kvstore.codec.limits import Limits
from kvstore.codec.locks import Fence
from kvstore.codec.record import Record, decode_record
from kvstore.codec.results import Results, decode_results
from kvstore.codec.transaction import (
    OPERATIONS_MAX,
    Branch,
    Comparison,
    Operations,
    PartitionTransaction,
    Relation,
    Subject,
    decode_branch_result,
    number_operand,
)
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import as_bytes, checked_revision
from kvstore.operations.operation import (
    OPERATION_TYPES,
    Get,
    Operation,
    Put,
    Write,
    check_fence,
    encode_mutation,
    one_of,
    rejection_error,
    result_of,
    to_mutation,
    undecodable_error,
)

OperationResult = int | bool | Record | None
RelationName = Literal["==", "!=", "<", ">"]

_RELATIONS: Final[dict[object, Relation]] = {
    "==": Relation.EQUAL,
    "!=": Relation.NOT_EQUAL,
    "<": Relation.LESS,
    ">": Relation.GREATER,
}


@dataclass(frozen=True, slots=True)
class Compare:
    """A condition on a key, for `transaction`. Create it with one of the class methods."""

    key: bytes | str
    subject: Subject
    relation: str
    operand: bytes | str | int

    @classmethod
    def value(cls, key: bytes | str, relation: RelationName, value: bytes | str) -> Compare:
        """Compares the value of `key` bytewise, so "9" > "29". An absent key compares as the empty
        value."""
        return cls(key, Subject.VALUE, relation, value)

    @classmethod
    def version(cls, key: bytes | str, relation: RelationName, version: int) -> Compare:
        """Compares the number of writes to `key` since its creation, which is 0 if absent."""
        return cls(key, Subject.VERSION, relation, version)

    @classmethod
    def create_revision(cls, key: bytes | str, relation: RelationName, revision: int) -> Compare:
        """Compares the revision of the write that created `key`, which is 0 if absent."""
        return cls(key, Subject.CREATE_REVISION, relation, revision)

    @classmethod
    def mod_revision(cls, key: bytes | str, relation: RelationName, revision: int) -> Compare:
        """Compares the revision of the last write to `key`, which is 0 if absent."""
        return cls(key, Subject.MOD_REVISION, relation, revision)

    @classmethod
    def exists(cls, key: bytes | str) -> Compare:
        """Holds if `key` exists."""
        return cls(key, Subject.VERSION, ">", 0)

    @classmethod
    def absent(cls, key: bytes | str) -> Compare:
        """Holds if `key` does not exist."""
        return cls(key, Subject.VERSION, "==", 0)


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """The result of `transaction`. It is true if the transaction `succeeded`."""

    succeeded: bool
    """True if all comparisons held and `then` was executed; False if `otherwise` was."""
    results: list[OperationResult]
    """The result of each executed operation, in order."""

    def __bool__(self) -> bool:
        return self.succeeded


def checked_transaction(
    prefix: bytes,
    compare: Sequence[Compare],
    then: Sequence[Operation],
    otherwise: Sequence[Operation],
    fence: Fence | None,
    limits: Limits,
) -> PartitionTransaction:
    """Validates a transaction and returns its wire form, with `prefix` prepended to all keys.

    Raises InvalidArgument that names the invalid comparison or operation, without the prefix.
    """
    check_fence(fence, limits)

    def branch(name: str, operations: Sequence[Operation]) -> Operations:
        triples = _encode_each(
            name, operations, lambda each: encode_operation(prefix, each, fence, limits)
        )
        kinds, keys, arguments = zip(*triples, strict=True) if triples else ((), (), ())
        return Operations(bytes(kinds), list(keys), list(arguments))

    comparisons = _encode_each(
        "compare", compare, lambda each: _encode_comparison(prefix, each, limits)
    )
    transaction = PartitionTransaction(
        comparisons, branch("then", then), branch("otherwise", otherwise)
    )
    if not (compare or then or otherwise):
        raise InvalidArgument("the transaction names no key; give it an operation or a comparison")
    return transaction


def _encode_each[P, E](name: str, parts: Sequence[P], encode: Callable[[P], E]) -> list[E]:
    """Encodes all `parts`. Raises InvalidArgument with the position of an invalid part."""
    if not isinstance(parts, Sequence) or isinstance(parts, str | bytes):
        raise InvalidArgument(f"{name} must be a sequence, not {type(parts).__name__}")
    if len(parts) > OPERATIONS_MAX:
        raise InvalidArgument(f"{name} has {len(parts)} parts; the limit is {OPERATIONS_MAX}")
    done: list[E] = []
    for position, each in enumerate(parts):
        try:
            done.append(encode(each))
        except InvalidArgument as problem:
            raise type(problem)(f"{name}[{position}]: {problem}") from problem
    return done


def _encode_comparison(prefix: bytes, compare: Compare, limits: Limits) -> Comparison:
    if not isinstance(compare, Compare):
        raise InvalidArgument(f"must be a Compare, not {type(compare).__name__}")
    key = prefix + as_bytes("key", compare.key)
    limits.check_key(key)
    relation = _RELATIONS.get(compare.relation) if isinstance(compare.relation, str) else None
    if relation is None:
        raise InvalidArgument(f"relation is {compare.relation!r}; it must be ==, !=, < or >")
    if compare.subject is Subject.VALUE:
        operand = as_bytes("value", compare.operand)
        limits.check_value(operand)
    else:
        name = compare.subject.name.lower()
        operand = number_operand(checked_revision(name, compare.operand))
    return Comparison(key, compare.subject, relation, operand)


def encode_operation(
    prefix: bytes, operation: object, fence: Fence | None, limits: Limits
) -> tuple[OperationKind, bytes, bytes]:
    """Returns the wire kind, key and argument of `operation`. Raises InvalidArgument."""
    if not isinstance(operation, Operation):
        raise InvalidArgument(f"must be {one_of(OPERATION_TYPES)}, not {type(operation).__name__}")
    key = prefix + as_bytes("key", operation.key)
    if isinstance(operation, Get):
        limits.check_key(key)
        return OperationKind.GET, key, b""
    change = to_mutation(operation, fence)
    if change.returns_previous:
        raise InvalidArgument(
            "return_previous is not supported in a transaction: put a Get before the write"
        )
    kind, argument = encode_mutation(key, change, limits)
    return kind, key, argument


def _conditional_key_at(position: int, *branches: Sequence[Operation]) -> bytes | None:
    """Returns the key of the write with a condition at `position`. A node does not say which
    branch has failed, so this returns None if the branches have such writes of different keys."""
    keys = {
        as_bytes("key", each.key)
        for branch in branches
        for each in branch[position : position + 1]
        if not isinstance(each, Get) and to_mutation(each).is_conditional
    }
    return keys.pop() if len(keys) == 1 else None


def transaction_result(
    key: bytes, encoded: bytes, then: Sequence[Operation], otherwise: Sequence[Operation]
) -> TransactionResult:
    """Decodes a transaction's result. Raises the error of an operation that was rejected."""
    try:
        outcome = decode_branch_result(encoded)
        if outcome.branch is Branch.FAILED:
            raise rejection_error(
                _conditional_key_at(outcome.position, then, otherwise),
                decode_change_result(outcome.body),
                f"operation {outcome.position} of the transaction",
            )
        succeeded = outcome.branch is Branch.THEN
        operations = then if succeeded else otherwise
        results = decode_results(outcome.body)
        if not isinstance(results, Results) or len(results.revisions) != len(operations):
            raise CodecError(f"the results do not match the {len(operations)} operations")
        extras = results.extras or [None] * len(operations)
        triples = zip(operations, results.revisions, extras, strict=True)
        return TransactionResult(succeeded, [_result(*each) for each in triples])
    except CodecError as problem:
        raise undecodable_error(key, problem) from problem


def merge_results(
    operations: Sequence[Operation], responses: Iterable[tuple[Sequence[int], bytes, int | None]]
) -> list[OperationResult]:
    """Merges the results from several partitions into the order of `operations`. Puts give None.

    Each item of `responses` has the positions of a partition's operations, their encoded results,
    and the final revision of that partition's last write. That revision is 0 if unknown, and None
    if the results are already final.
    """
    found: list[OperationResult] = [None] * len(operations)
    for positions, body, last_revision in responses:
        results = decode_results(body)
        if not isinstance(results, Results) or len(results.revisions) != len(positions):
            raise CodecError(f"the results do not match the {len(positions)} operations")
        extras = results.extras or [None] * len(positions)
        written = [each for each in results.revisions if each]
        for position, revision, extra in zip(positions, results.revisions, extras, strict=True):
            if isinstance(operations[position], Put):
                continue
            result = _result(operations[position], revision, extra)
            if isinstance(result, Record) and written and last_revision is not None:
                result = _with_final_revisions(result, written, last_revision)
            found[position] = result
    return found


def _with_final_revisions(record: Record, provisional: Sequence[int], last_revision: int) -> Record:
    """Returns `record` with its `provisional` revisions replaced by the final ones.

    A prepare assigns provisional revisions, because other keys of the partition may be written
    before the transaction is resolved. `last_revision` is the final revision of the transaction's
    last write in that partition, or 0 if unknown.
    """

    def final(revision: int) -> int:
        if revision < provisional[0]:
            return revision
        return last_revision - (provisional[-1] - revision) if last_revision else 0

    return replace(
        record,
        create_revision=final(record.create_revision),
        mod_revision=final(record.mod_revision),
    )


def _result(operation: Operation, revision: int, extra: bytes | None) -> OperationResult:
    if isinstance(operation, Get):
        return None if extra is None else decode_record(extra)
    result: OperationResult = result_of(cast("Write[Any]", operation), revision, extra)
    return result
