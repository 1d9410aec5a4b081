"""A call that only waits for one future needs no task, and ends in the same ways as other calls."""

import asyncio

import pytest

from kvstore.net.http2 import frames
from kvstore.net.http2.frames import ErrorCode, FrameType
from kvstore.net.http2.handler import Handler, PendingResponse
from kvstore.net.http2.headers import decode
from kvstore.net.status import CallFailed, Code
from tests.net.http2.support import SETTINGS, call_frames, path, server_link, with_prefix
from tests.support.turns import settled
from tests.support.waiting import until


class Service(PendingResponse):
    """Serves one call, with the result of its future. Records what happens in `events`."""

    def __init__(self):
        super().__init__(asyncio.get_running_loop().create_future())
        self.events = []

    def handler(self):
        return {path("Call"): Handler(self.answer, bytes, bytes, begin=self.begin)}

    def begin(self, request, call):
        call.add_done_callback(lambda _call: self.events.append("done"))
        if request == b"refuse":
            raise CallFailed(Code.DATA_LOSS, "refused")
        return None if request == b"decline" else self

    def response(self):
        return self.future.result()

    def abandon(self):
        self.events.append("abandoned")

    async def answer(self, request, _call):
        self.events.append("task")
        return b"task: " + request


def called(request=b"request"):
    service = Service()
    server, pipe = server_link(service)
    server.data_received(SETTINGS)
    pipe.take_frames()
    server.data_received(call_frames(1, "Call", request))
    return service, server, pipe


def status(pipe):
    return Code(int(decode(pipe.take_frames()[-1][3])["grpc-status"]))


async def test_the_response_follows_the_future_without_a_task():
    tasks = asyncio.all_tasks()
    service, server, pipe = called()
    assert asyncio.all_tasks() == tasks
    service.future.set_result(b"response")
    await asyncio.sleep(0)
    assert with_prefix(b"response") in pipe.written
    assert (status(pipe), service.events, server.tasks) == (Code.OK, ["done"], {})


@pytest.mark.parametrize("request_", [b"decline", b"again"])
async def test_a_task_serves_what_the_handler_declines_at_the_start_or_at_the_end(request_):
    service, server, pipe = called(request_)
    service.future.set_result(None)
    await until(lambda: not server.streams)
    assert with_prefix(b"task: " + request_) in pipe.written
    assert service.events == ["task", "done"]


@pytest.mark.parametrize(
    ("request_", "problem", "code"),
    [
        (b"refuse", None, Code.DATA_LOSS),
        (b"", CallFailed(Code.ABORTED, "failed"), Code.ABORTED),
        (b"", KeyError("a bug"), Code.UNKNOWN),
    ],
)
async def test_an_error_ends_only_its_call(request_, problem, code):
    service, server, pipe = called(request_)
    if problem is not None:
        service.future.set_exception(problem)
    await settled()
    assert (status(pipe), service.events, server.tasks) == (code, ["done"], {})
    assert not server.is_closed


@pytest.mark.parametrize("ending", ["reset", "lost", "stopped"])
async def test_a_call_that_ends_early_is_abandoned(ending):
    service, server, _pipe = called()
    if ending == "reset":
        server.data_received(frames.reset_stream(1, ErrorCode.CANCEL))
    elif ending == "lost":
        server.connection_lost(None)
    else:
        await server.stop(None)
    await settled()
    assert (service.events, server.tasks) == (["abandoned", "done"], {})


@pytest.mark.parametrize("ending", ["read", "reset", "lost"])
async def test_a_large_response_keeps_its_quota_until_it_is_sent_or_dropped(ending):
    service, server, pipe = called()
    size = 2 * frames.WINDOW_DEFAULT
    service.future.set_result(bytes(size))
    await settled()
    assert not service.events
    if ending == "read":
        server.data_received(frames.window_update(0, size) + frames.window_update(1, size))
        assert pipe.kinds()[-1] == FrameType.HEADERS
    elif ending == "reset":
        server.data_received(frames.reset_stream(1, ErrorCode.CANCEL))
    else:
        server.connection_lost(None)
    await settled()
    assert (service.events, server.tasks) == (["done"], {})
