"""What all RPCs of a node share: dispatch by name, error statuses and deadlines.

An RPC is handled by the function of the same name: `async def get_map(self, request, context)`. The
function returns a response, or raises a KVStoreError, which becomes a gRPC status. Trailing
metadata say whether a write may have been applied.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any, Final, Protocol

from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass

from kvstore.cluster.recovery import has_missed_recovery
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
    ReadOnly,
    ResourceExhausted,
    ScanExpired,
    TransactionConflict,
    Unauthenticated,
    Unavailable,
)
from kvstore.generated.cluster.v1 import peer_pb2
from kvstore.generated.kvstore.v1 import admin_pb2, kv_pb2, recovery_pb2, relay_pb2
from kvstore.net.http2.handler import Handler
from kvstore.net.methods import python_name
from kvstore.net.status import (
    NUMBER_KEY,
    OUTCOME_KEY,
    PERMISSION_DENIED_REASON,
    PUSHBACK_KEY,
    REASON_KEY,
    UNAUTHENTICATED_REASON,
    CallFailed,
    Code,
)
from kvstore.operations.arguments import TIMEOUT_S_MAX
from kvstore.security.caller import Caller

Methods = Mapping[str, Handler]
"""Handlers by method path."""
Metadata = tuple[tuple[str, str], ...]

KV: Final = kv_pb2.DESCRIPTOR.services_by_name["KV"]
ADMIN: Final = admin_pb2.DESCRIPTOR.services_by_name["Admin"]
RECOVERY: Final = recovery_pb2.DESCRIPTOR.services_by_name["Recovery"]
RELAY: Final = relay_pb2.DESCRIPTOR.services_by_name["Relay"]
PEER: Final = peer_pb2.DESCRIPTOR.services_by_name["Peer"]

_TIMEOUT_S_DEFAULT: Final = 10.0
_MARGIN_S_MIN: Final = 0.05
_MARGIN_S_MAX: Final = 1.0
_TIME_LEFT_S_MIN: Final = 0.001

# The first match wins, so subclasses come before their bases.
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
    (ReadOnly, Code.FAILED_PRECONDITION),
    (NotANumber, Code.FAILED_PRECONDITION),
    (CounterOverflow, Code.OUT_OF_RANGE),
    (HistoryGone, Code.OUT_OF_RANGE),
    (ScanExpired, Code.ABORTED),
    (TransactionConflict, Code.ABORTED),
    (KVStoreError, Code.INTERNAL),
)
_REASONS: Final[Mapping[type[KVStoreError], str]] = {
    NotANumber: "not-a-number",
    ReadOnly: "read-only",
    Unauthenticated: UNAUTHENTICATED_REASON,
    PermissionDenied: PERMISSION_DENIED_REASON,
}


class Context(Protocol):
    """The interface through which a handler accesses its RPC: caller, headers, deadline and
    streams.

    A node passes a `ServedCall`, which documents each member; the simulation has its own class.
    """

    @property
    def caller(self) -> Caller: ...  # noqa: D102

    @property
    def headers(self) -> Mapping[str, str]: ...  # noqa: D102

    @property
    def caller_cache(self) -> dict[Any, Any]: ...  # noqa: D102

    def peer(self) -> str: ...  # noqa: D102

    def end(self, problem: CallFailed, /) -> None: ...  # noqa: D102

    def time_remaining(self) -> float | None: ...  # noqa: D102

    def add_done_callback(self, callback: Callable[[Any], None], /) -> None: ...  # noqa: D102

    async def read(self) -> Any: ...  # noqa: D102

    async def for_each_message(  # noqa: D102
        self, take: Callable[[Any], None], on_bytes: Callable[[], None] | None = None, /
    ) -> None: ...

    async def write(self, message: Any, /) -> None: ...  # noqa: D102

    def unsent_bytes(self) -> int: ...  # noqa: D102


class CallRefused(KVStoreError):
    """A call was refused, without any effect, with a specific gRPC status code."""

    def __init__(self, code: Code, message: str, metadata: Metadata = ()) -> None:
        super().__init__(message)
        self.code = code
        self.metadata = metadata


def pushback(wait_s: float) -> Metadata:
    """Returns the trailers that ask a refused caller to wait for `wait_s` before it retries."""
    return ((PUSHBACK_KEY, str(round(1000 * wait_s))),)


def service_methods(descriptor: ServiceDescriptor, *implementations: object) -> Methods:
    """Returns the handlers of a gRPC service, by method path. Each RPC is handled by the first of
    `implementations` that has a method of its name in snake case. Other RPCs are unimplemented."""
    methods: dict[str, Handler] = {}
    for method in descriptor.methods:
        name = python_name(method.name)
        serve = next((getattr(each, name) for each in implementations if hasattr(each, name)), None)
        if serve is not None:
            methods[f"/{descriptor.full_name}/{method.name}"] = Handler(
                with_error_status(serve),
                GetMessageClass(method.input_type).FromString,
                GetMessageClass(method.output_type).SerializeToString,
                is_client_streaming=method.client_streaming,
                is_server_streaming=method.server_streaming,
            )
    return methods


def with_begin_hooks(methods: Methods, **begins: Any) -> Methods:
    """Returns `methods` with fast paths (`Handler.begin`), which serve an RPC without creating
    an asyncio task.

    `begins` maps RPC names, such as `Get`, to their fast paths.
    """
    return {
        path: replace(handler, begin=begins.get(path.rpartition("/")[2]))
        for path, handler in methods.items()
    }


def with_error_status(serve: Callable[[Any, Context], Awaitable[Any]]) -> Any:
    """Wraps the handler `serve`, so that a KVStoreError ends the call with a gRPC status."""

    async def call(request: Any, context: Context) -> Any:
        try:
            return await serve(request, context)
        except CorruptionError:
            raise  # corruption stops the node, and the outcome of the call is unknown
        except KVStoreError as error:
            raise as_status(error) from None

    return call


def as_status(error: KVStoreError) -> CallFailed:
    """Converts a KVStoreError to a gRPC status, whose trailers say whether a write may have been
    applied."""
    code, metadata = _status_of(error)
    return CallFailed(code, str(error), {OUTCOME_KEY: error.outcome.value, **dict(metadata)})


def _status_of(problem: KVStoreError) -> tuple[Code, Metadata]:
    """Returns the status code of `problem`, and metadata with a machine-readable reason."""
    code = next(code for kind, code in _CODES if isinstance(problem, kind))
    match problem:
        case CallRefused():
            return problem.code, problem.metadata
        case ConditionFailed():
            return code, ((REASON_KEY, "condition-failed"), (NUMBER_KEY, str(problem.revision)))
        case Fenced():
            return code, ((REASON_KEY, "fenced"), (NUMBER_KEY, str(problem.token)))
        case NotANumber() | ReadOnly() | Unauthenticated() | PermissionDenied():
            return code, ((REASON_KEY, _REASONS[type(problem)]),)
        case CounterOverflow():
            return code, ((REASON_KEY, "overflow"), (NUMBER_KEY, str(problem.number)))
    return code, ()


def require_cluster(own: str, requested: str) -> None:
    """Raises CallRefused if a call is meant for a different cluster.

    `requested` is the cluster id in the call, and `own` is this node's cluster id. An empty
    `requested` matches any cluster.
    """
    if requested and requested != own:
        raise CallRefused(
            Code.FAILED_PRECONDITION, f"this node belongs to cluster {own}, not {requested}"
        )


def require_recovered(own_epoch: int, client_epoch: int) -> None:
    """Raises Unavailable if this node has missed a disaster recovery.

    The epoch of the client's cluster map shows whether the client has seen such a
    recovery.
    """
    if has_missed_recovery(own_epoch, client_epoch):
        raise Unavailable("this node's data are from before the cluster was recovered")


def time_left_s(context: Context) -> float:
    """Returns the seconds left to serve the call, minus a margin for sending the response.

    The result is never 0. A timeout of 0 would be rejected as an invalid argument, which is
    the wrong error for an expired deadline.
    """
    left = context.time_remaining()
    if left is None:
        return _TIMEOUT_S_DEFAULT
    left = min(left, TIMEOUT_S_MAX)
    margin = min(max(_MARGIN_S_MIN, left / 10), left / 2, _MARGIN_S_MAX)
    return max(_TIME_LEFT_S_MIN, left - margin)
