"""A caller that uses only the plain calls of the gRPC service `KV`, as docs/use/grpc.md says."""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.codec.locks import Fence
from kvstore.codec.record import Record
from kvstore.errors import (
    ConditionFailed,
    CounterOverflow,
    Fenced,
    InvalidArgument,
    KVStoreError,
    NotANumber,
    Outcome,
    OutcomeUnknown,
    ReadOnly,
    ScanExpired,
    TransactionConflict,
    Unavailable,
)
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import NUMBER_KEY, OUTCOME_KEY, REASON_KEY, CallFailed, Code
from kvstore.operations import Compare, OperationResult, TransactionResult
from kvstore.proof.judge.call import AccessAction, KeyAccess

_OPERANDS: Final = {AccessAction.PUT: "value", AccessAction.APPEND: "suffix"}
_RESULTS: Final = {
    AccessAction.DELETE: "deleted",
    AccessAction.INCREMENT: "number",
    AccessAction.APPEND: "length",
    AccessAction.TOUCH: "touched",
}
_ERRORS: Final[dict[Code, type[KVStoreError]]] = {
    Code.INVALID_ARGUMENT: InvalidArgument,
    Code.ABORTED: ScanExpired,
}
_ERRORS_WITH_NUMBER: Final[dict[str, Callable[[str, int], KVStoreError]]] = {
    "condition-failed": ConditionFailed,
    "fenced": Fenced,
    "overflow": CounterOverflow,
}
_RELATIONS: Final = {"==": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER"}


class GrpcCaller:
    """Sends each call to a random node, once. It borrows only the connections of `client`."""

    def __init__(self, client: AsyncClient, random: Random, session: int) -> None:
        self._client = client
        self._random = random
        self.session: Final = session
        """The number of the caller's session in the history."""
        self.indexes: Final[dict[int, int]] = {}
        """The highest index in the caller's receipts, by partition."""

    async def call(self, name: str, **fields: Any) -> Any:
        """Makes the call `name`, and notes its receipts. Raises KVStoreError."""
        dispatcher, deadline_s = await self._client._core.begin(None)
        address = self._random.choice([each.address for each in dispatcher.cluster.nodes.values()])
        request = getattr(pb, f"{name}Request")
        response_type = getattr(pb, f"{name.removeprefix('Bounded')}Response")
        timeout_s = max(0.001, deadline_s - dispatcher.loop.time())
        try:
            response = await dispatcher.cluster.connections.to(address).call(
                Method(request, response_type), request(**fields), timeout_s
            )
        except CallFailed as failure:
            raise _error_of(name, failure) from failure
        one = [response.receipt] if hasattr(response, "receipt") else []
        for each in (*one, *getattr(response, "receipts", ())):
            self.indexes[each.partition_id] = max(
                each.index, self.indexes.get(each.partition_id, 0)
            )
        return response

    async def write(self, access: KeyAccess, fence: Fence | None) -> OperationResult:
        """Makes the write `access`, and returns what the Python client would."""
        name = _name_of(access).title().replace("_", "")
        return _result_of(access, await self.call(name, **_fields_of(access), fence=_fence(fence)))

    async def transaction(
        self,
        compare: Sequence[Compare],
        then: Sequence[KeyAccess],
        otherwise: Sequence[KeyAccess],
        fence: Fence | None = None,
    ) -> TransactionResult:
        """Runs a transaction, whose writes must have no conditions of their own."""
        response = await self.call(
            "Transaction",
            compare=[_comparison(each) for each in compare],
            then=[{_name_of(each): _fields_of(each)} for each in then],
            otherwise=[{_name_of(each): _fields_of(each)} for each in otherwise],
            fence=_fence(fence),
        )
        pairs = zip(then if response.succeeded else otherwise, response.results, strict=True)
        results = [_result_of(each, getattr(result, each.action.value)) for each, result in pairs]
        return TransactionResult(response.succeeded, results)


def record_from(message: pb.Record) -> Record | None:
    """Converts the record of a response, which is empty for an absent key."""
    numbers = message.version, message.create_revision, message.mod_revision, message.expiry_ms
    return Record(message.value, *numbers) if message.key else None


def _name_of(access: KeyAccess) -> str:
    """Returns the field of the message `Operation` that carries `access`."""
    has_bound = access.min is not None or access.max is not None
    return "bounded_increment" if has_bound else access.action.value


def _fields_of(access: KeyAccess) -> dict[str, Any]:
    fields: dict[str, Any] = {
        "key": access.key,
        "ttl_ms": access.ttl_s and round(access.ttl_s * 1000),
        "keep_ttl": access.keep_ttl,
        "if_revision": access.if_revision,
        "if_value": access.if_value,
        "min": access.min,
        "max": access.max,
    }
    if access.action is AccessAction.INCREMENT:
        fields["by"] = int(access.value or 0)
    elif access.action in _OPERANDS:
        fields[_OPERANDS[access.action]] = access.value
    return {name: each for name, each in fields.items() if each is not None}


def _result_of(access: KeyAccess, response: Any) -> OperationResult:
    if access.action is AccessAction.GET:
        return record_from(response.record)
    if access.action is AccessAction.PUT:
        return response.revision or None
    return int(getattr(response, _RESULTS[access.action]))


def _fence(fence: Fence | None) -> pb.Fence | None:
    return None if fence is None else pb.Fence(lock=fence.lock, token=fence.token)


def _comparison(compare: Compare) -> dict[str, Any]:
    return {
        "key": compare.key,
        "subject": f"SUBJECT_{compare.subject.name}",
        "relation": f"RELATION_{_RELATIONS[compare.relation]}",
        "number" if isinstance(compare.operand, int) else "value": compare.operand,
    }


def _error_of(call: str, failure: CallFailed) -> KVStoreError:
    trailers, message = failure.trailers, str(failure)
    if trailers.get(OUTCOME_KEY) != Outcome.DEFINITE.value:
        return OutcomeUnknown(message)
    match trailers.get(REASON_KEY):
        case str(reason) if reason in _ERRORS_WITH_NUMBER:
            return _ERRORS_WITH_NUMBER[reason](message, int(trailers[NUMBER_KEY]))
        case "not-a-number":
            return NotANumber(message)
        case "read-only":
            return ReadOnly(message)
    is_conflict = call == "Transaction" and failure.code is Code.ABORTED
    return (TransactionConflict if is_conflict else _ERRORS.get(failure.code, Unavailable))(message)
