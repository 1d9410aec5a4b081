"""Transactions: comparisons and operations, checked, as bytes, and what they came to."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, TypeVar, cast

from kvstore.codec.byteslist import CodecError
from kvstore.codec.change import Fence, decode_answer
from kvstore.codec.command import OperationKind
from kvstore.codec.limits import Limits
from kvstore.codec.record import Record, decode_record
from kvstore.codec.results import Results, decode_results
from kvstore.codec.transaction import (
    OPERATIONS_MAX,
    Branch,
    Comparison,
    Operations,
    Relation,
    Subject,
    Transaction,
    decode_transaction_answer,
    number_operand,
)
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import as_bytes, checked_revision
from kvstore.operations.operation import (
    Get,
    Operation,
    Put,
    Write,
    check_fence,
    checked,
    encoded,
    refusal,
    result_of,
    unreadable,
)

P = TypeVar("P")
E = TypeVar("E")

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
    """What has to hold of a key for a transaction to do `then`; made by its class methods."""

    key: bytes | str
    subject: Subject
    relation: str
    operand: bytes | str | int

    @classmethod
    def value(cls, key: bytes | str, relation: RelationName, value: bytes | str) -> Compare:
        """The value under `key`, byte by byte; an absent key compares as the empty value."""
        return cls(key, Subject.VALUE, relation, value)

    @classmethod
    def version(cls, key: bytes | str, relation: RelationName, version: int) -> Compare:
        """The writes to `key` since it was created; of an absent key 0."""
        return cls(key, Subject.VERSION, relation, version)

    @classmethod
    def create_revision(cls, key: bytes | str, relation: RelationName, revision: int) -> Compare:
        """The revision of the write that created `key`; of an absent key 0."""
        return cls(key, Subject.CREATE_REVISION, relation, revision)

    @classmethod
    def mod_revision(cls, key: bytes | str, relation: RelationName, revision: int) -> Compare:
        """The revision of the last write to `key`; of an absent key 0."""
        return cls(key, Subject.MOD_REVISION, relation, revision)

    @classmethod
    def exists(cls, key: bytes | str) -> Compare:
        """There is such a key."""
        return cls(key, Subject.VERSION, ">", 0)

    @classmethod
    def absent(cls, key: bytes | str) -> Compare:
        """There is no such key."""
        return cls(key, Subject.VERSION, "==", 0)


@dataclass(frozen=True, slots=True)
class TransactionResult:
    """What a transaction came to."""

    succeeded: bool
    """All comparisons held: `then` was done, else `otherwise`."""
    results: list[OperationResult]
    """Of the operations that were done, in order; see each operation for what it gives."""


def checked_transaction(
    prefix: bytes,
    compare: Sequence[Compare],
    then: Sequence[Operation],
    otherwise: Sequence[Operation],
    fence: Fence | None,
    limits: Limits,
) -> Transaction:
    """A transaction as it travels. InvalidArgument names the part that breaks a rule; `prefix`
    stands before all keys, and is not named."""
    check_fence(fence, limits)

    def branch(name: str, operations: Sequence[Operation]) -> Operations:
        triples = _each(
            name, operations, lambda each: encoded_operation(prefix, each, fence, limits)
        )
        kinds = bytes(kind for kind, _key, _argument in triples)
        return Operations(kinds, [each[1] for each in triples], [each[2] for each in triples])

    comparisons = _each("compare", compare, lambda each: _comparison(prefix, each, limits))
    transaction = Transaction(comparisons, branch("then", then), branch("otherwise", otherwise))
    if next(transaction.keys(), None) is None:
        raise InvalidArgument("the transaction names no key; give it an operation or a comparison")
    return transaction


def _each(name: str, parts: Sequence[P], encode: Callable[[P], E]) -> list[E]:
    """Encodes all `parts`. InvalidArgument names the one that breaks a rule."""
    if not isinstance(parts, Sequence) or isinstance(parts, str | bytes):
        raise InvalidArgument(f"{name} must be a sequence, not {type(parts).__name__}")
    if len(parts) > OPERATIONS_MAX:
        raise InvalidArgument(f"{name} has {len(parts)} parts; the limit is {OPERATIONS_MAX}")
    done: list[E] = []
    for position, each in enumerate(parts):
        try:
            done.append(encode(each))
        except InvalidArgument as problem:
            raise InvalidArgument(f"{name}[{position}]: {problem}") from problem
    return done


def _comparison(prefix: bytes, compare: Compare, limits: Limits) -> Comparison:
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


def encoded_operation(
    prefix: bytes, operation: Operation, fence: Fence | None, limits: Limits
) -> tuple[OperationKind, bytes, bytes]:
    """The kind, key and argument with which an operation travels; raises InvalidArgument."""
    if not isinstance(operation, Operation):
        raise InvalidArgument(
            "must be a Put, Delete, Get, Increment, Append or Touch, "
            f"not {type(operation).__name__}"
        )
    key = prefix + as_bytes("key", operation.key)
    if isinstance(operation, Get):
        limits.check_key(key)
        return OperationKind.GET, key, b""
    change = checked(operation, fence)
    if change.returns_previous:
        raise InvalidArgument(
            "return_previous does not stand inside a transaction: let a Get come before"
        )
    kind, argument = encoded(key, change, limits)
    return kind, key, argument


def transaction_result(
    key: bytes, encoded: bytes, then: Sequence[Operation], otherwise: Sequence[Operation]
) -> TransactionResult:
    """What a transaction came to; raises where one of its operations was refused."""
    try:
        answer = decode_transaction_answer(encoded)
        if answer.branch is Branch.FAILED:
            raise refusal(
                f"operation {answer.position} of the transaction", decode_answer(answer.body)
            )
        succeeded = answer.branch is Branch.THEN
        operations = then if succeeded else otherwise
        results = decode_results(answer.body)
        if not isinstance(results, Results) or len(results.revisions) != len(operations):
            raise CodecError(f"{len(operations)} operations have other results")
        extras = results.extras or [None] * len(operations)
        triples = zip(operations, results.revisions, extras, strict=True)
        return TransactionResult(succeeded, [_result(*each) for each in triples])
    except CodecError as problem:
        raise unreadable(key, problem) from problem


def results_by_place(
    operations: Sequence[Operation], answers: Iterable[tuple[Sequence[int], bytes, int | None]]
) -> list[OperationResult]:
    """The results of `operations` that several partitions have done. The result of a put is None.

    Each answer has the places of a partition's operations, their results, and the revision that
    its last write got in the end. That is 0 if it is unknown, and None if the results are final.
    """
    found: list[OperationResult] = [None] * len(operations)
    for places, body, last_revision in answers:
        results = decode_results(body)
        if not isinstance(results, Results) or len(results.revisions) != len(places):
            raise CodecError(f"{len(places)} operations have other results")
        extras = results.extras or [None] * len(places)
        written = [each for each in results.revisions if each]
        for place, revision, extra in zip(places, results.revisions, extras, strict=True):
            if isinstance(operations[place], Put):
                continue
            result = _result(operations[place], revision, extra)
            if isinstance(result, Record) and written and last_revision is not None:
                result = _renumbered(result, written, last_revision)
            found[place] = result
    return found


def _renumbered(record: Record, provisional: Sequence[int], last_revision: int) -> Record:
    """`record` with final revisions. A prepare numbers its writes provisionally, because other keys
    may be written before the part is done."""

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
