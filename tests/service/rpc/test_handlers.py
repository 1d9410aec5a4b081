"""Rules for all RPCs: each has a handler, responds in time, and frees a refused request."""

import gc
import weakref
from typing import Any, cast

import grpc
import grpc.aio
import pytest
from google.protobuf.descriptor import ServiceDescriptor

from kvstore.errors import InvalidArgument
from kvstore.net.http2.handler import Handler
from kvstore.net.methods import python_name
from kvstore.net.status import CallFailed
from kvstore.server.metrics.calls import MetricsCalls
from kvstore.server.service.admin.access_service import AccessService
from kvstore.server.service.admin.admin_service import AdminService
from kvstore.server.service.admin.backup_service import BackupService
from kvstore.server.service.admin.configure_service import ConfigureService
from kvstore.server.service.admin.joining import JoinService
from kvstore.server.service.admin.move_ends import MoveEndReporter
from kvstore.server.service.admin.read_only_service import ReadOnlyService
from kvstore.server.service.admin.rejoin import RejoinService
from kvstore.server.service.admin.reshaping import ReshapeService
from kvstore.server.service.admin.revision_service import RevisionService
from kvstore.server.service.kv.events import EventCalls
from kvstore.server.service.kv.kv_service import KVService
from kvstore.server.service.kv.plain_calls import PlainCalls
from kvstore.server.service.kv.plain_watch import WatchCalls
from kvstore.server.service.kv.snapshots import SnapshotCalls
from kvstore.server.service.peer.peer_service import PeerService
from kvstore.server.service.rpc.handlers import (
    ADMIN,
    KV,
    PEER,
    Context,
    time_left_s,
    with_error_status,
)
from tests.service.local_server import LocalServer, link_of
from tests.support.waiting import until


@pytest.mark.parametrize(
    ("service", "servicers"),
    [
        (KV, (KVService, EventCalls, PlainCalls, WatchCalls, SnapshotCalls)),
        (
            ADMIN,
            (
                AdminService,
                RejoinService,
                JoinService,
                ReshapeService,
                ConfigureService,
                MoveEndReporter,
                BackupService,
                RevisionService,
                ReadOnlyService,
                AccessService,
                MetricsCalls,
            ),
        ),
        (PEER, (PeerService,)),
    ],
    ids=lambda each: getattr(each, "name", ""),
)
def test_every_method_in_the_proto_files_has_a_handler(
    service: ServiceDescriptor, servicers: tuple[type[object], ...]
) -> None:
    names = [python_name(method.name) for method in service.methods]
    assert [
        name for name in names if not any(hasattr(servicer, name) for servicer in servicers)
    ] == []


class CallWithDeadline:
    """A call whose deadline is `left_s` away."""

    def __init__(self, left_s: float | None) -> None:
        self._left_s = left_s

    def time_remaining(self) -> float | None:
        return self._left_s


def time_for(left_s: float | None) -> float:
    return time_left_s(cast("Context", cast("Any", CallWithDeadline(left_s))))


@pytest.mark.parametrize("left_s", [0.002, 0.02, 0.05, 0.06, 1.0, 50.0])
def test_the_response_is_due_before_the_deadline_however_short_it_is(
    left_s: float,
) -> None:
    assert left_s / 2 <= time_for(left_s) < left_s


def test_a_call_past_its_deadline_still_gets_a_brief_attempt() -> None:
    assert 0 < time_for(0.0) < 0.01


def test_the_timeout_defaults_to_ten_seconds_and_is_capped_at_an_hour() -> None:
    assert time_for(None) == 10
    assert time_for(7200.0) == 3599


class Request:
    """A request that supports weak references."""


class RefusingService:
    """A method that refuses every request, and tracks which requests are still referenced."""

    def __init__(self) -> None:
        self.held: weakref.WeakSet[Request] = weakref.WeakSet()
        self.calls = 0

    def handler(self) -> dict[str, Handler]:
        return {
            "/test.Refusing/Refuse": Handler(with_error_status(self.refuse), self.decode, bytes)
        }

    def decode(self, _data: bytes) -> Request:
        request = Request()
        self.held.add(request)
        self.calls += 1
        return request

    async def refuse(self, request: Request, _context: Any) -> None:
        await self.inspect(request)

    async def inspect(self, request: Request) -> None:
        raise InvalidArgument(f"no {type(request)} is taken")


@pytest.mark.parametrize("is_direct", [True, False], ids=["direct", "foreign"])
async def test_a_refused_request_is_freed_without_the_garbage_collector(
    is_direct: bool,
) -> None:
    refusing = RefusingService()
    async with LocalServer(more=[refusing.handler()]) as door, door.channel() as channel:
        dialer = door.dialer()
        link, method = await link_of(dialer), "/test.Refusing/Refuse"
        gc.disable()
        try:
            for _ in range(3):
                direct, foreign = link.unary, channel.unary_unary(method)
                call = direct(method, b"", 60, bytes) if is_direct else foreign(b"", timeout=60)
                with pytest.raises((CallFailed, grpc.aio.AioRpcError)):
                    await call
            assert refusing.calls == 3
            await until(lambda: not refusing.held, within_s=5)
        finally:
            gc.enable()
            await dialer.close()
