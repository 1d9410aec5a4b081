"""gRPC's status codes and the error of a failed call. grpcio has both, but is slow to import."""

from collections.abc import Mapping
from enum import IntEnum, unique
from types import MappingProxyType
from typing import Final

NO_TRAILERS: Final[Mapping[str, str]] = MappingProxyType({})

# Names in the trailing metadata of failed calls (proto/kvstore/v1/kv.proto).
OUTCOME_KEY: Final = "kvstore-outcome"
REASON_KEY: Final = "kvstore-reason"
NUMBER_KEY: Final = "kvstore-number"
PUSHBACK_KEY: Final = "grpc-retry-pushback-ms"
"""How long to wait before a retry. Every gRPC library that retries honors it (gRFC A6)."""

NODE_KEY: Final = "kvstore-node"
"""A request header: the node that a call through a proxy is meant for."""
OTHER_NODE: Final = "other-node"
"""The value of REASON_KEY when a call reached a node other than the one in NODE_KEY."""

# Values of REASON_KEY when authentication or authorization fails.
UNAUTHENTICATED_REASON: Final = "unauthenticated"
PERMISSION_DENIED_REASON: Final = "permission-denied"


@unique
class Code(IntEnum):
    """The status codes of gRPC, by their numbers on the wire."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class CallFailed(Exception):
    """A gRPC call ended with an error status: a code, a message (`details`) and trailers."""

    def __init__(self, code: Code, details: str, trailers: Mapping[str, str] = NO_TRAILERS) -> None:
        super().__init__(f"{code.name}: {details}")
        self.code = code
        self.details = details or code.name
        self.trailers = trailers
        """The trailing metadata, which says for example whether a write may have been applied."""


class NotConnected(CallFailed):
    """A call was not sent, because connecting has failed with an error of the type `cause`."""

    def __init__(self, details: str, trailers: Mapping[str, str], cause: type[Exception]) -> None:
        super().__init__(Code.UNAVAILABLE, details, trailers)
        self.cause = cause
