"""All RPCs of a node share how they are found, how they fail and how long they may take.

An RPC is a function that is named like it: `async def get_map(self, request, context)`. It answers,
or raises an error of kvstore, which becomes a gRPC status. Trailing metadata say whether a write
may have been applied.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol

from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass

from kvstore.errors import (
    ConditionFailed,
    CorruptionError,
    CounterOverflow,
    DeadlineExceeded,
    Fenced,
    HistoryGone,
    InvalidArgument,
    KVStoreError,
    NotANumber,
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
    ScanExpired,
    Unauthenticated,
    Unavailable,
)
from kvstore.generated.cluster.v1 import peer_pb2
from kvstore.generated.kvstore.v1 import admin_pb2, kv_pb2
from kvstore.net.http2.served_call import Handler
from kvstore.net.methods import python_name
from kvstore.net.status import (
    DENIED,
    NUMBER_KEY,
    OUTCOME_KEY,
    REASON_KEY,
    STRANGER,
    CallFailed,
    Code,
)
from kvstore.security.caller import Caller

Methods = Mapping[str, Handler]
"""By their paths."""
Metadata = tuple[tuple[str, str], ...]

KV: Final = kv_pb2.DESCRIPTOR.services_by_name["KV"]
ADMIN: Final = admin_pb2.DESCRIPTOR.services_by_name["Admin"]
PEER: Final = peer_pb2.DESCRIPTOR.services_by_name["Peer"]

_TIMEOUT_S_DEFAULT: Final = 10.0
_TIMEOUT_S_MAX: Final = 60.0
_MARGIN_S_MIN: Final = 0.05
_TIME_LEFT_S_MIN: Final = 0.001

# The first that fits counts: narrower classes stand before wider ones.
_CODES: Final[tuple[tuple[type[KVStoreError], Code], ...]] = (
    (InvalidArgument, Code.INVALID_ARGUMENT),
    (Unauthenticated, Code.UNAUTHENTICATED),
    (PermissionDenied, Code.PERMISSION_DENIED),
    (DeadlineExceeded, Code.UNAVAILABLE),
    (Unavailable, Code.UNAVAILABLE),
    (OutcomeUnknown, Code.DEADLINE_EXCEEDED),
    (ResourceExhausted, Code.RESOURCE_EXHAUSTED),
    (ConditionFailed, Code.FAILED_PRECONDITION),
    (Fenced, Code.FAILED_PRECONDITION),
    (NotANumber, Code.FAILED_PRECONDITION),
    (CounterOverflow, Code.OUT_OF_RANGE),
    (HistoryGone, Code.OUT_OF_RANGE),
    (ScanExpired, Code.ABORTED),
    (KVStoreError, Code.INTERNAL),
)
_REASONS: Final[Mapping[type[KVStoreError], str]] = {
    NotANumber: "not-a-number",
    Unauthenticated: STRANGER,
    PermissionDenied: DENIED,
}


class Context(Protocol):
    """The call that a handler answers. In a node, that is a ServedCall, which describes each
    member; simulations have a class of their own."""

    @property
    def caller(self) -> Caller: ...  # noqa: D102

    @property
    def headers(self) -> Mapping[str, str]: ...  # noqa: D102

    @property
    def visits(self) -> dict[Any, Any]: ...  # noqa: D102

    def peer(self) -> str: ...  # noqa: D102

    def end(self, problem: CallFailed, /) -> None: ...  # noqa: D102

    def time_remaining(self) -> float | None: ...  # noqa: D102

    def add_done_callback(self, callback: Callable[[Any], None], /) -> None: ...  # noqa: D102

    async def read(self) -> Any: ...  # noqa: D102

    async def take_all(self, take: Callable[[Any], None], /) -> None: ...  # noqa: D102

    async def write(self, message: Any, /) -> None: ...  # noqa: D102


class Refusal(KVStoreError):
    """Nothing was done, for a reason that has a status of its own."""

    def __init__(self, code: Code, sentence: str, metadata: Metadata = ()) -> None:
        super().__init__(sentence)
        self.code = code
        self.metadata = metadata


def service(descriptor: ServiceDescriptor, *rooms: object) -> Methods:
    """The methods of a service, by path. A method is answered by the first of `rooms` that has a
    function of its name, as Python writes it. A method without one is unimplemented."""
    methods: dict[str, Handler] = {}
    for method in descriptor.methods:
        name = python_name(method.name)
        answer = next((getattr(room, name) for room in rooms if hasattr(room, name)), None)
        if answer is not None:
            methods[f"/{descriptor.full_name}/{method.name}"] = Handler(
                with_status(answer),
                GetMessageClass(method.input_type).FromString,
                GetMessageClass(method.output_type).SerializeToString,
                reads_many=method.client_streaming,
                writes_many=method.server_streaming,
            )
    return methods


def with_status(answer: Callable[[Any, Context], Awaitable[Any]]) -> Any:
    """Wraps `answer`: if it raises an error of kvstore, the call ends with a status."""

    async def call(request: Any, context: Context) -> Any:
        try:
            return await answer(request, context)
        except CorruptionError:
            raise  # damage ends the node, and the outcome of the call is unknown
        except KVStoreError as end:
            raise as_status(end) from None

    return call


def as_status(end: KVStoreError) -> CallFailed:
    """How a call ends with that error."""
    code, metadata = _status_of(end)
    return CallFailed(code, str(end), {OUTCOME_KEY: end.outcome.value, **dict(metadata)})


def _status_of(problem: KVStoreError) -> tuple[Code, Metadata]:
    """The code, and for programs why a write was refused for what is there."""
    code = next(code for kind, code in _CODES if isinstance(problem, kind))
    match problem:
        case Refusal():
            return problem.code, problem.metadata
        case ConditionFailed():
            return code, ((REASON_KEY, "condition-failed"), (NUMBER_KEY, str(problem.revision)))
        case Fenced():
            return code, ((REASON_KEY, "fenced"), (NUMBER_KEY, str(problem.token)))
        case NotANumber() | Unauthenticated() | PermissionDenied():
            return code, ((REASON_KEY, _REASONS[type(problem)]),)
        case CounterOverflow():
            return code, ((REASON_KEY, "overflow"), (NUMBER_KEY, str(problem.number)))
    return code, ()


def require_cluster(own: str, asked: str) -> None:
    """Raises Refusal unless a call that is meant for the cluster `asked` is right here. An empty
    name means any."""
    if asked and asked != own:
        raise Refusal(Code.FAILED_PRECONDITION, f"this node belongs to cluster {own}, not {asked}")


def time_left_s(context: Context) -> float:
    """The seconds left to answer. They end before the caller gives up, so that it learns the
    outcome. Never 0: a caller without time left has not asked for anything wrong."""
    left = context.time_remaining()
    if left is None:
        return _TIMEOUT_S_DEFAULT
    left = min(left, _TIMEOUT_S_MAX)
    margin = min(max(_MARGIN_S_MIN, left / 10), left / 2)
    return max(_TIME_LEFT_S_MIN, left - margin)
