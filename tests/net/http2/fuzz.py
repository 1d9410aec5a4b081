"""Fuzzes both ends of a connection with any number of inputs, generated from one seed.

    python -m tests.net.http2.fuzz --count 100000 --seed 1

An input is random bytes, frames with random fields, or a valid conversation with random damage,
and arrives in fragments. Only calls may fail with an exception, every call must end, the byte
count of incomplete messages must return to zero, and the output must consist of complete frames.
A client whose frames are valid keeps its connection, whatever its headers and messages contain.
"""

import argparse
import asyncio
import gzip
import time
from collections import Counter
from random import Random

from hpack import Decoder
from structlog.testing import capture_logs

from kvstore.net.http2 import frames
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.connection import Connection
from kvstore.net.http2.frames import FrameType, Setting
from kvstore.net.http2.headers import OK_TRAILERS, RESPONSE_BLOCK, encode, error_response
from kvstore.net.status import NODE_KEY, OUTCOME_KEY, CallFailed
from tests.net.http2.support import (
    GRPC,
    SETTINGS,
    FakeTransport,
    Service,
    block_frames,
    call_frames,
    data_frame,
    frames_of,
    headers_frame,
    path,
    server_link,
    with_prefix,
)

_WRITTEN_BYTES_MAX = 1 << 20
"""The most bytes that may be written in response to an input of a few kilobytes."""
_ODD_HEADERS = (
    (":method", "GET"),
    ("content-type", "text/plain"),
    ("content-type", "application/grpc+proto; a=b"),
    ("grpc-encoding", "gzip"),
    ("grpc-encoding", "snappy"),
    ("grpc-timeout", "soon"),
    (NODE_KEY, "n2"),
)


class Fuzzer:
    """Generates inputs and checks how the links handle them."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self.outcomes: Counter[str] = Counter()

    def run(self, count: int) -> None:
        with capture_logs():  # every handler that raises is logged
            asyncio.run(self._run(count))

    async def _run(self, count: int) -> None:
        for _ in range(count):
            if self._random.random() < 0.1:
                await self._check_odd_calls()
                continue
            choice = self._random.random()
            for_server = self._random.random() < 0.6
            if choice < 0.1:
                data = self._noise()
            elif choice < 0.5:
                data = SETTINGS + self._forged()
            else:
                data = self._damaged(self._request() if for_server else self._response())
            if for_server:
                await self._check_server(data)
            else:
                await self._check_client(data)

    # Checks

    def _feed(self, link: Connection, data: bytes) -> None:
        while data and not link.is_closed:
            size = self._random.choice((1, 9, 30, 200, len(data)))
            link.data_received(data[:size])
            data = data[size:]

    async def _check_server(self, data: bytes) -> None:
        service = Service()
        service.go.set()
        link, pipe = server_link(service)
        self._feed(link, data)
        for _ in range(3):
            await asyncio.sleep(0)
        self._conclude(link, pipe, "server")
        await link.stop(None)
        assert not link.tasks
        assert link.waiting_bytes == 0 or link.is_closed

    async def _check_odd_calls(self) -> None:
        """Checks that each call ends with a status, and that each failure reports its outcome."""
        link, pipe = server_link(Service())
        numbers = range(1, 2 * self._random.randint(1, 4), 2)
        self._feed(link, SETTINGS + b"".join(self._odd_call(number) for number in numbers))
        while link.tasks:
            await asyncio.sleep(0)
        link.outflow.uncork()
        assert not link.is_closed
        assert not link.streams
        ends = {
            number: dict(Decoder().decode(payload))
            for kind, flags, number, payload in pipe.take_frames()
            if kind == FrameType.HEADERS and flags & frames.END_STREAM
        }
        assert sorted(ends) == list(numbers)
        for end in ends.values():
            assert end["grpc-status"] == "0" or OUTCOME_KEY in end
            self.outcomes["odd calls " + ("refused" if OUTCOME_KEY in end else "answered")] += 1
        await link.stop(None)

    async def _check_client(self, data: bytes) -> None:
        link, pipe = ClientConnection("host"), FakeTransport()
        link.connection_made(pipe)
        link.data_received(SETTINGS)
        pipe.take_frames()
        futures = [link.unary(path("Echo"), b"x" * 100, None, bytes) for _ in range(3)]
        ends: list[object] = []
        stream = link.open_stream(path("Count"), lambda *end: ends.append(end))
        stream.write(bytes(70_000))
        self._feed(link, data)
        self._conclude(link, pipe, "client")
        link.disconnect("the input ended")
        assert len(ends) == 1
        for future in futures:
            assert future.done()
            problem = future.exception()
            if problem is None:
                self.outcomes["answers"] += 1
            else:
                assert isinstance(problem, CallFailed)
                self.outcomes["failures"] += 1
        await asyncio.sleep(0)

    def _conclude(self, link: Connection, pipe: FakeTransport, end: str) -> None:
        assert link.is_closed == pipe.is_shut
        assert len(pipe.written) < _WRITTEN_BYTES_MAX
        frames_of(bytes(pipe.written))
        if not link.is_closed:
            kept = [len(each.partial) + each.held_bytes for each in link.streams.values()]
            assert link.waiting_bytes == sum(kept)
        self.outcomes[f"{end} {'ended' if link.is_closed else 'goes on'}"] += 1

    # Inputs

    def _odd_call(self, number: int) -> bytes:
        """Valid frames with unusual headers, and a message that may be compressed."""
        random = self._random
        odd = random.sample(_ODD_HEADERS, random.randrange(3))
        block = encode([*GRPC, (":path", path("Echo")), *odd])
        block += b"\0\1x\x08" + random.randbytes(8)
        if random.random() < 0.05:
            block += encode([("long", "x" * random.choice((16_000, 17_000, 70_000)))])
        elif random.random() < 0.01:
            block += b"\x90" * 1200  # each byte stands for a whole header
        message = random.choice((gzip.compress(b"text", mtime=0), random.randbytes(9)))
        data = random.choice((b"\0", b"\0", b"\1", b"\2")) + with_prefix(message)[1:]
        return block_frames(number, block) + data_frame(number, data, is_last=True)

    def _noise(self) -> bytes:
        data = self._random.randbytes(self._random.randrange(300))
        return SETTINGS + data if self._random.random() < 0.5 else data

    def _forged(self) -> bytes:
        """Returns complete frames with random fields."""
        random = self._random
        parts = []
        for _ in range(random.randint(1, 12)):
            kind = random.choice([*FrameType, FrameType.DATA, FrameType.HEADERS, 2, 11])
            number = random.choice((0, 1, 1, 3, 3, 5, 7, 2, random.getrandbits(32)))
            flags = random.choice((0, 1, 4, 5, 4, 5, 8, 0x2D, random.getrandbits(8)))
            parts.append(frames.frame(kind, flags, number, self._payload(kind)))
        return b"".join(parts)

    def _payload(self, kind: int) -> bytes:
        random = self._random
        if random.random() < 0.15:
            return random.randbytes(random.randrange(40))
        match kind:
            case FrameType.DATA:
                message = with_prefix(random.randbytes(random.choice((0, 3, 200))))
                return message[: random.choice((len(message), len(message), 3, 6))]
            case FrameType.HEADERS | FrameType.CONTINUATION:
                method = random.choice(("Echo", "Count", "Fail", "Nothing", "Many", "Size"))
                request = encode([*GRPC, (":path", path(method)), ("grpc-timeout", "9S")])
                return random.choice((request, request, RESPONSE_BLOCK, OK_TRAILERS))
            case FrameType.SETTINGS:
                name: int = random.choice((*Setting, random.getrandbits(16)))
                value = random.choice((0, 1, 20_000, 1 << 20, random.getrandbits(32)))
                return name.to_bytes(2) + value.to_bytes(4)
            case FrameType.PING | FrameType.GOAWAY:
                return random.randbytes(8)
            case _:
                return random.choice((1, 7, 50_000, random.getrandbits(32))).to_bytes(4)

    def _request(self) -> bytes:
        random = self._random
        parts = [SETTINGS]
        for number in range(1, 2 * random.randint(1, 5), 2):
            body = random.randbytes(random.randrange(400))
            match random.randrange(5):
                case 0 | 1:
                    parts.append(call_frames(number, random.choice(("Echo", "Wait")), body))
                case 2:
                    parts.append(call_frames(number, "Fail", b"no"))
                case 3:
                    parts += (headers_frame(number, "Count"), data_frame(number, with_prefix(body)))
                    parts += (data_frame(number, with_prefix(body), is_last=True),)
                case _:
                    parts += (headers_frame(number, "Leave"), data_frame(number, with_prefix(b"x")))
            if random.random() < 0.3:
                parts.append(frames.window_update(0, 1000) + frames.window_update(number, 1000))
        return b"".join(parts)

    def _response(self) -> bytes:
        random = self._random
        parts = [SETTINGS, frames.window_update(0, 1 << 20)]
        last = frames.END_HEADERS | frames.END_STREAM
        for number in random.sample((1, 3, 5, 7), random.randint(1, 4)):
            head = frames.frame(FrameType.HEADERS, frames.END_HEADERS, number, RESPONSE_BLOCK)
            body = data_frame(number, with_prefix(random.randbytes(random.randrange(400))))
            trailers = OK_TRAILERS if random.random() < 0.8 else error_response(9, "no")
            parts += (head, body, frames.frame(FrameType.HEADERS, last, number, trailers))
        return b"".join(parts)

    def _damaged(self, data: bytes) -> bytes:
        random = self._random
        damaged = bytearray(data)
        for _ in range(random.randint(0, 3)):
            at = random.randrange(len(damaged) + 1)
            match random.randrange(5):
                case 0 | 1 if at < len(damaged):
                    damaged[at] ^= 1 << random.randrange(8)
                case 2:
                    del damaged[at : at + random.randrange(30)]
                case 3:
                    damaged[at:at] = damaged[at : at + random.randrange(100)]
                case _:
                    damaged[at:at] = random.randbytes(random.randrange(20))
        return bytes(damaged)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    fuzzer = Fuzzer(arguments.seed)
    started_s = time.monotonic()
    fuzzer.run(arguments.count)
    elapsed_s = time.monotonic() - started_s
    print(f"{arguments.count} inputs in {elapsed_s:.0f} s: {dict(fuzzer.outcomes)}")  # noqa: T201


if __name__ == "__main__":
    main()
