"""A quota bounds the responses that callers have not read yet. Reads beyond it wait."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, cast

import pytest

from kvstore.codec.key_ranges import KeyRangeSet
from kvstore.errors import ResourceExhausted
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.http2 import frames
from kvstore.net.http2.handler import Handler
from kvstore.security.access import Rights
from kvstore.security.caller import Caller
from kvstore.server.replica.requests import SectionResult, SectionStatus
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT, CallerContext
from kvstore.server.service.kv.batch import BatchReply
from kvstore.server.service.kv.quotas import ResponseQuota
from kvstore.server.service.rpc.handlers import Context, with_error_status
from tests.net.http2.support import Service, call_frames, frames_of, server_link
from tests.service.local_server import LocalServer, link_of
from tests.support.waiting import until

MIB = 1 << 20


class Call:
    """The parts of a call's context that the quota uses."""

    def __init__(self, caller: str = "one", timeout_s: float = 60) -> None:
        self.caller = caller
        self.headers: dict[str, str] = {}
        self.timeout_s = timeout_s
        self.callbacks: list[Callable[[Any], None]] = []

    def peer(self) -> str:
        return self.caller

    def time_remaining(self) -> float:
        return self.timeout_s

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        self.callbacks.append(callback)

    def finish(self) -> None:
        for callback in self.callbacks:
            callback(self)

    @property
    def context(self) -> Context:
        return cast("Context", self)


class Reads:
    """A method that responds with a value of the requested size, and counts its reads."""

    def __init__(self, quota: ResponseQuota) -> None:
        self.quota = quota
        self.count = 0
        self.peak_bytes = 0

    async def read(self, size: int, _timeout_s: float) -> pb.GetResponse:
        self.count += 1
        await asyncio.sleep(0)
        return pb.GetResponse(record=pb.Record(value=bytes(size)))

    def handler(self) -> dict[str, Handler]:
        encode = pb.GetResponse.SerializeToString
        return {"/test.Reads/Get": Handler(with_error_status(self.get), int, encode)}

    async def get(self, size: int, context: Context) -> pb.GetResponse:
        found = await self.quota.run_repeatable(self.read, size, context)
        self.peak_bytes = max(self.peak_bytes, self.quota.bytes)
        return found


async def test_a_read_waits_while_unread_responses_fill_its_callers_share() -> None:
    reads = Reads(ResponseQuota(10 * MIB))
    first, second, other = Call(), Call(), Call("other")
    await reads.quota.run_repeatable(reads.read, 6 * MIB, first.context)
    waiting = asyncio.create_task(reads.quota.run_repeatable(reads.read, 6 * MIB, second.context))
    await reads.quota.run_repeatable(reads.read, 2 * MIB, other.context)
    assert not waiting.done()
    assert reads.count == 2
    first.finish()
    assert len((await waiting).record.value) == 6 * MIB
    for call in (second, other):
        call.finish()
    assert reads.quota.bytes == 0


async def test_an_unexpectedly_large_response_is_dropped_and_read_again_when_it_fits() -> None:
    reads = Reads(ResponseQuota(10 * MIB))
    calls = [Call() for _ in range(3)]
    reading = [
        asyncio.create_task(reads.quota.run_repeatable(reads.read, 4 * MIB, call.context))
        for call in calls
    ]
    _done, waiting = await asyncio.wait(reading, return_when=asyncio.FIRST_COMPLETED)
    assert reads.quota.bytes <= 10 * MIB
    while waiting:
        for call, task in zip(calls, reading, strict=True):
            if task.done():
                call.finish()
        _done, waiting = await asyncio.wait(reading, timeout=0.01)
    assert reads.count > 3, "a response that exceeded the quota was read again"
    for call in calls:
        call.finish()
    assert reads.quota.bytes == 0


async def test_small_responses_need_no_quota_but_a_large_one_among_them_does() -> None:
    reads = Reads(ResponseQuota(10 * MIB))
    call = Call().context
    for _ in range(100):
        await reads.quota.run_repeatable(reads.read, 100, call)
    held = reads.quota.bytes
    await reads.quota.run_repeatable(reads.read, 100, call)
    assert reads.quota.bytes == held
    await reads.quota.run_repeatable(reads.read, MIB, call)
    assert reads.quota.bytes > held + MIB


async def test_small_reads_pass_while_others_have_left_the_whole_quota_unread() -> None:
    reads = Reads(ResponseQuota(10 * MIB))
    await reads.quota.run_repeatable(reads.read, 10 * MIB, Call("stalled").context)
    held = reads.quota.bytes
    small = [reads.quota.run_repeatable(reads.read, 1, Call().context) for _ in range(8)]
    assert len(await asyncio.wait_for(asyncio.gather(*small), 5)) == 8
    with pytest.raises(ResourceExhausted):
        await reads.quota.run_repeatable(reads.read, MIB, Call(timeout_s=0.1).context)
    assert reads.quota.bytes == held


async def test_a_read_of_many_keys_does_not_need_the_whole_quota() -> None:
    reads = Reads(ResponseQuota(10 * MIB))
    await reads.quota.run_repeatable(reads.read, MIB, Call().context)
    asked = reads.quota.run_repeatable(reads.read, 2 * MIB, Call().context, keys=10_000)
    assert len((await asked).record.value) == 2 * MIB


async def test_a_read_that_times_out_waiting_for_quota_reports_why() -> None:
    reads = Reads(ResponseQuota(10 * MIB))
    await reads.quota.run_repeatable(reads.read, 9 * MIB, Call().context)
    with pytest.raises(ResourceExhausted, match="wait for their callers to read them"):
        await reads.quota.run_repeatable(reads.read, 9 * MIB, Call(timeout_s=0.1).context)


async def test_a_read_cancelled_while_waiting_leaks_no_quota() -> None:
    reads = Reads(ResponseQuota(10 * MIB))
    first, last = Call(), Call()
    await reads.quota.run_repeatable(reads.read, 9 * MIB, first.context)
    waiting = [
        asyncio.create_task(reads.quota.run_repeatable(reads.read, 9 * MIB, each.context))
        for each in (Call(), last)
    ]
    await asyncio.sleep(0)
    waiting[0].cancel()
    first.finish()
    await waiting[1]
    last.finish()
    assert reads.quota.bytes == 0


@pytest.fixture
async def door() -> AsyncIterator[tuple[LocalServer, Reads]]:
    reads = Reads(ResponseQuota(10 * MIB))
    async with LocalServer(more=[reads.handler()]) as opened:
        yield opened, reads


@pytest.mark.parametrize("is_direct", [True, False], ids=["direct", "foreign"])
async def test_a_burst_of_large_reads_is_served_in_bounded_memory(
    door: tuple[LocalServer, Reads], is_direct: bool
) -> None:
    opened, reads = door
    size = b"%d" % MIB
    async with opened.channel() as channel:
        dialer = opened.dialer()
        if is_direct:
            link = await link_of(dialer)
            calls: list[Any] = [link.unary("/test.Reads/Get", size, 60, len) for _ in range(60)]
        else:
            get = channel.unary_unary("/test.Reads/Get", response_deserializer=len)
            calls = [get(size, timeout=60) for _ in range(60)]
        assert all(each > MIB for each in await asyncio.gather(*calls))
        assert reads.peak_bytes <= 10 * MIB
        await until(lambda: reads.quota.bytes == 0)
        await dialer.close()


async def test_a_response_counts_until_the_caller_has_read_it() -> None:
    service = Service()
    ended: list[str] = []

    async def size(request: bytes, context: Any) -> bytes:
        context.add_done_callback(lambda _context: ended.append(request.decode()))
        return bytes(int(request))

    service.size = cast("Any", size)  # type: ignore[method-assign]
    link, pipe = server_link(service)
    link.data_received(frames.settings(()) + call_frames(1, "Size", b"70000"))
    await until(lambda: len(frames_of(bytes(pipe.written))) > 4)
    assert not ended, "the caller's flow-control windows are exhausted"
    link.data_received(frames.window_update(0, MIB) + frames.window_update(1, MIB))
    await until(lambda: ended == ["70000"])
    link.pause_writing()
    link.data_received(call_frames(3, "Size", b"10"))
    await until(lambda: not link.streams)
    await asyncio.sleep(0.01)
    assert ended == ["70000"], "the socket is full"
    link.resume_writing()
    await until(lambda: ended == ["70000", "10"])
    link.pause_writing()
    link.data_received(call_frames(5, "Size", b"11"))
    await until(lambda: not link.streams)
    link.disconnect("tested")  # nobody will read it
    await until(lambda: ended == ["70000", "10", "11"])


async def test_a_section_that_exceeds_the_quota_gets_status_no_room() -> None:
    quota = ResponseQuota(10 * MIB)
    other, call = Call("other"), Call()
    assert quota.try_reserve(other.context, 6 * MIB)
    done = asyncio.get_running_loop().create_future()
    reply = BatchReply(done, 3, lambda size: quota.try_reserve(call.context, size))
    for slot, size in enumerate((3 * MIB, 3 * MIB, 100)):
        reply.settle(slot, SectionResult(SectionStatus.OK, bytes(size)))
    await done
    statuses = [each.status for each in reply.results if each]
    assert statuses == [SectionStatus.OK, SectionStatus.NO_ROOM, SectionStatus.OK]


async def test_all_connections_of_a_user_have_one_share() -> None:
    quota = ResponseQuota(10 * MIB)

    def take(user: str, peer: str) -> bool:
        CALLER_CONTEXT.set(
            CallerContext(
                Caller(peer, user=user),
                object(),
                None,
                Rights(KeyRangeSet.of_prefixes([b""]), KeyRangeSet([])),
            )
        )
        return quota.try_reserve(Call(peer).context, MIB)

    assert sum(take("ada", f"host:{port}") for port in range(10)) == 5
    later = quota.reserver_for(Call("host:10").context)
    assert take("bob", "host:11")
    assert not later(MIB), "a callback counts for the user of its call"
