"""A workload that goes through a Redis gateway, and is judged like any other."""

import asyncio
from random import Random
from typing import Final
from urllib.parse import urlsplit

from kvstore.errors import OutcomeUnknown
from kvstore.proof.judge.operation import OpKind
from kvstore.proof.workloads import Workload
from kvstore.proof.workloads.session import WorkloadSession

_TIMEOUT_S: Final = 30.0

_Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class RedisCommandFailed(OutcomeUnknown):
    """A command got an error or no reply, and may have taken effect."""


class RedisWorkload(Workload):
    """SET and GET on registers, and INCR and GET on counters."""

    name = "redis"
    objects = 4

    def __init__(self, prefix: bytes, url: str, token: str | None) -> None:
        """`url` is the gateway's, and `token` the password if the cluster has users."""
        super().__init__(prefix)
        self._url = urlsplit(url)
        self._token = token
        self._idle: list[_Connection] = []

    async def step(self, session: WorkloadSession, random: Random) -> None:
        """Reads or changes a key. Keys whose number is even are counters."""
        key = self.draw_object(random)
        if random.random() < 0.4:
            await self.read_back(session, key)
        elif int(key[-1:]) % 2:
            value = session.new_value()
            with session.recording(OpKind.PUT, key, value):
                await self._call(b"SET", key, value)
        else:
            with session.recording(OpKind.INCREMENT, key, b"1") as result:
                result.output = await self._call(b"INCR", key)

    async def read_back(self, session: WorkloadSession, key: bytes) -> None:
        """Reads a key through the gateway."""
        with session.recording(OpKind.GET, key) as result:
            result.output = await self._call(b"GET", key)

    def close(self) -> None:
        """Closes the connections to the gateway."""
        while self._idle:
            self._idle.pop()[1].close()

    async def _call(self, *words: bytes) -> bytes | None:
        connection = self._idle.pop() if self._idle else None
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                if connection is None:
                    connection = await asyncio.open_connection(self._url.hostname, self._url.port)
                    if self._token is not None:
                        await _exchange(connection, b"AUTH", self._token.encode())
                reply = await _exchange(connection, *words)
            self._idle.append(connection)
            connection = None
            return reply
        except (OSError, EOFError) as problem:
            raise RedisCommandFailed(f"no reply from the gateway: {problem!r}") from problem
        finally:
            if connection is not None:
                connection[1].close()


async def _exchange(connection: _Connection, *words: bytes) -> bytes | None:
    """Sends a command, and returns its reply: a string, the digits of a number, or None."""
    reader, writer = connection
    writer.write(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words))
    line = (await reader.readuntil(b"\r\n"))[:-2]
    kind, rest = line[:1], line[1:]
    if kind == b"-":
        raise RedisCommandFailed(rest.decode(errors="replace"))
    if kind != b"$":
        return rest
    return None if int(rest) < 0 else (await reader.readexactly(int(rest) + 2))[:-2]
