"""Converts between the messages of plain calls and the values of the client library.

A request's fields are named like the fields of its operation, so a field that is added to both
needs no change here.
"""

from collections.abc import Iterable, Sequence
from dataclasses import MISSING, dataclass, fields
from datetime import timedelta
from typing import Any, Final

from kvstore.client.consistency import STALENESS_S_MAX, Consistency, Level, Receipt, Seen, Stale
from kvstore.codec.change import TTL_MS_MAX
from kvstore.codec.locks import Fence
from kvstore.codec.record import Record
from kvstore.codec.transaction import Subject
from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.operations import (
    Compare,
    DeleteResult,
    Get,
    Increment,
    Operation,
    OperationResult,
    PutResult,
)
from kvstore.operations.operation import OPERATION_TYPES, method_name, result_name

_ONLY_OUTSIDE_TRANSACTIONS: Final = ("if_absent", "if_revision", "if_value", "return_previous")
"""In a transaction, comparisons and gets take the place of these options."""


@dataclass(frozen=True, slots=True)
class PlainOperation:
    """An operation, as the messages of plain calls carry it."""

    kind: type[Any]
    name: str
    """The name of the client's method, and of the fields in `Operation` and `OperationResult`."""
    defaults: dict[str, Any]
    """The values of the required arguments, if protobuf omits them."""
    transaction_fields: frozenset[str]
    """The fields that the request may have inside a transaction."""
    response_type: type[Any]
    result_field: str


def _describe(kind: type[Any]) -> PlainOperation:
    """Matches the class of an operation with its messages in kv.proto."""
    empty = getattr(pb, f"{kind.__name__}Request")()
    required = [each.name for each in fields(kind) if each.default is MISSING]
    names = ["ttl_ms" if each.name == "ttl" else each.name for each in fields(kind)]
    return PlainOperation(
        kind,
        method_name(kind),
        {name: None if name == "ttl" else getattr(empty, name) for name in required},
        frozenset(names).difference(_ONLY_OUTSIDE_TRANSACTIONS),
        getattr(pb, f"{kind.__name__}Response"),
        "record" if kind is Get else result_name(kind),
    )


# An operation without an RPC is left out, so that nodes start, and a test names the omission.
_BY_KIND: Final = {
    kind: _describe(kind) for kind in OPERATION_TYPES if hasattr(pb, f"{kind.__name__}Request")
}
_BY_REQUEST: Final = {
    getattr(pb, f"{kind.__name__}Request"): each for kind, each in _BY_KIND.items()
} | {pb.BoundedIncrementRequest: _BY_KIND[Increment]}
_STALENESS_MS_MAX: Final = int(STALENESS_S_MAX * 1000)
_RELATIONS: Final = {
    pb.Comparison.RELATION_EQUAL: "==",
    pb.Comparison.RELATION_NOT_EQUAL: "!=",
    pb.Comparison.RELATION_LESS: "<",
    pb.Comparison.RELATION_GREATER: ">",
}
_SUBJECTS: Final = {
    pb.Comparison.SUBJECT_VALUE: Subject.VALUE,
    pb.Comparison.SUBJECT_VERSION: Subject.VERSION,
    pb.Comparison.SUBJECT_CREATE_REVISION: Subject.CREATE_REVISION,
    pb.Comparison.SUBJECT_MOD_REVISION: Subject.MOD_REVISION,
}
_LEVELS: Final = {
    Consistency.LINEARIZABLE: pb.CONSISTENCY_LINEARIZABLE,
    Consistency.SESSION: pb.CONSISTENCY_SESSION,
    Consistency.STALE: pb.CONSISTENCY_STALE,
}

# --- requests; all raise InvalidArgument


def write_of(request: Any) -> tuple[PlainOperation, dict[str, Any]]:
    """Returns the write operation that `request` describes, and its arguments.

    The operation's class and the client's method take the same arguments, except for a `fence`,
    which only the method accepts.
    """
    plain = _BY_REQUEST[type(request)]
    arguments = plain.defaults.copy()
    for field, value in request.ListFields():
        name = field.name
        if name == "ttl_ms":
            arguments["ttl"] = _ttl_of(value)
        else:
            arguments[name] = Fence(value.lock, value.token) if name == "fence" else value
    return plain, arguments


def _ttl_of(ttl_ms: int) -> timedelta:
    if not 1 <= ttl_ms <= TTL_MS_MAX:
        raise InvalidArgument(f"ttl_ms is {ttl_ms}; it must be 1 to {TTL_MS_MAX}, or absent")
    return timedelta(milliseconds=ttl_ms)


def fence_of(request: pb.TransactionRequest) -> Fence | None:
    """Returns the lock name and fencing token that guard a transaction, or None."""
    return Fence(request.fence.lock, request.fence.token) if request.HasField("fence") else None


def operations_of(name: str, messages: Iterable[pb.Operation]) -> list[Operation]:
    """Converts one branch of a transaction from protobuf to client operations. `name` ("then" or
    "otherwise") identifies the branch in error messages."""
    operations: list[Operation] = []
    for position, each in enumerate(messages):
        try:
            operations.append(_operation_of(each))
        except InvalidArgument as problem:
            raise InvalidArgument(f"{name}[{position}]: {problem}") from problem
    return operations


def _operation_of(message: pb.Operation) -> Operation:
    which = message.WhichOneof("operation")
    if which is None:
        raise InvalidArgument("names no operation")
    request = getattr(message, which)
    allowed = _BY_REQUEST[type(request)].transaction_fields
    for field, _ in request.ListFields():
        if field.name not in allowed:
            raise InvalidArgument(f"{field.name} is not supported in a transaction")
    if which == "get":
        return Get(request.key)
    plain, arguments = write_of(request)
    operation: Operation = plain.kind(**arguments)
    return operation


def compares_of(messages: Iterable[pb.Comparison]) -> list[Compare]:
    """Converts the comparisons of a transaction from protobuf to the client's `Compare` values."""
    compares: list[Compare] = []
    for position, each in enumerate(messages):
        where = f"compare[{position}]"
        subject, relation = _SUBJECTS.get(each.subject), _RELATIONS.get(each.relation)
        if subject is None or relation is None:
            raise InvalidArgument(
                f"{where}: subject is {each.subject}, relation is {each.relation}; "
                "both must be 1 to 4"
            )
        wanted = "value" if subject is Subject.VALUE else "number"
        if each.WhichOneof("operand") != wanted:
            raise InvalidArgument(f"{where}: a {subject.name.lower()} is compared with a {wanted}")
        compares.append(Compare(each.key, subject, relation, getattr(each, wanted)))
    return compares


def level_of(request: pb.GetRequest | pb.GetManyRequest | pb.ScanRequest) -> Level:
    """Returns the consistency level that a read requests."""
    match request.consistency:
        case pb.CONSISTENCY_UNSPECIFIED | pb.CONSISTENCY_LINEARIZABLE:
            return Consistency.LINEARIZABLE
        case pb.CONSISTENCY_SESSION:
            if isinstance(request, pb.GetRequest):
                return Consistency.SESSION
            return Seen(dict(request.min_indexes))
        case pb.CONSISTENCY_STALE:
            if request.max_staleness_ms > _STALENESS_MS_MAX:
                raise InvalidArgument(
                    f"max_staleness_ms is {request.max_staleness_ms}; it must be 0 to"
                    f" {_STALENESS_MS_MAX}"
                )
            return Stale(request.max_staleness_ms / 1000)
    raise InvalidArgument(f"consistency {request.consistency} is not known here")


# --- responses


def response_for(
    kind: type[Any], key: bytes | str, result: OperationResult | PutResult | DeleteResult
) -> Any:
    """Builds the response for the result of an operation of the class `kind` on `key`."""
    plain = _BY_KIND[kind]
    response, name = plain.response_type(), plain.result_field
    if kind is not Get and result is not None:  # across partitions, a put has no revision yet
        setattr(response, name, getattr(result, name, result))
    record = result if isinstance(result, Record) else getattr(result, "previous", None)
    if record is not None:
        target = response.record if kind is Get else response.previous
        set_record(target, key if isinstance(key, bytes) else key.encode(), record)
    return response


def result_messages(
    operations: Sequence[Operation], results: Sequence[OperationResult]
) -> list[pb.OperationResult]:
    """Converts the results of a transaction's operations to messages."""
    return [
        pb.OperationResult(
            **{_BY_KIND[type(each)].name: response_for(type(each), each.key, result)}
        )
        for each, result in zip(operations, results, strict=True)
    ]


def set_record(message: pb.Record, key: bytes, record: Record) -> pb.Record:
    """Fills `message` with a key and its record, and returns it. Filling a field in place is faster
    than assigning a finished message, which protobuf copies."""
    message.key = key
    message.value = record.value
    message.version = record.version
    message.create_revision = record.create_revision
    message.mod_revision = record.mod_revision
    if record.expiry_ms:
        message.expiry_ms = record.expiry_ms
    return message


def set_receipt(message: pb.Receipt, receipt: Receipt) -> pb.Receipt:
    """Fills `message` with a `receipt`, which says what state a request saw or produced, and
    returns the message."""
    message.node_id = receipt.node
    message.partition_id = receipt.partition
    message.term = receipt.term
    message.revision = receipt.revision
    message.index = receipt.index
    message.consistency = _LEVELS[receipt.level]
    if receipt.age_s is not None:
        message.age_ms = round(receipt.age_s * 1000)
    return message


def record_message(key: bytes, record: Record) -> pb.Record:
    """Converts a key and its record to a message."""
    return set_record(pb.Record(), key, record)


def receipt_message(receipt: Receipt) -> pb.Receipt:
    """Converts a receipt (which node served a request, from which state) to protobuf."""
    return set_receipt(pb.Receipt(), receipt)
