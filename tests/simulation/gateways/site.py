"""Redis gateways on a simulated cluster, and connections to them."""

import asyncio
import random
import secrets
from contextlib import contextmanager
from unittest.mock import patch

from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.server.storage.state.sessions import SESSIONS_MAX
from tests.redis.server.conftest import Peer, encoded
from tests.simulation.stage import a_stage

LARGE = "~"
"""In a command or a reply, stands for so many bytes that three elements need pages."""
_PADDING = LARGE * 3000


class Connection(Peer):
    """Sends commands as lines of text, and records each reply as text, with its time."""

    def __init__(self, gateway):
        super().__init__(gateway.server)
        self._cluster = gateway.stage.cluster
        self.arrivals = []
        self._has_news = asyncio.Event()

    async def ask(self, *lines):
        """Sends `lines` as a pipeline, and returns the last reply."""
        count = len(self.arrivals) + len(lines)
        requests = [encoded(line.replace(LARGE, _PADDING)) for line in lines]
        self.protocol.data_received(b"".join(requests))
        while len(self.arrivals) < count:
            self._has_news.clear()
            await self._has_news.wait()
        return self.arrivals[count - 1][1]

    def write(self, data):
        super().write(data)
        while not self.replies.empty():
            self.arrivals.append((self._cluster.now_s, as_text(self.replies.get_nowait())))
        self._has_news.set()

    def messages(self):
        """Returns the channel and text of what has arrived after the reply to PSUBSCRIBE."""
        return [tuple(message[-2:]) for _at_s, message in self.arrivals[1:]]


def as_text(reply):
    if isinstance(reply, list):
        return [as_text(each) for each in reply]
    return reply.decode().replace(_PADDING, LARGE) if isinstance(reply, bytes) else reply


class Gateway:
    """A gateway's process, which also runs the Redis clients of that gateway."""

    def __init__(self, stage, distance_s=0.0, **settings):
        self.stage, self.settings = stage, GatewaySettings(**settings)
        self.program = stage.program(timeout_s=self.settings.timeout_s)
        self.outbound = [(self.program.name, name) for name in stage.cluster.machines]
        self.inbound = [link[::-1] for link in self.outbound]
        for link in self.outbound + self.inbound:
            stage.cluster.network.link(*link).distance_s = distance_s
        self.program.run(self._start())

    async def _start(self):
        self.server = await RedisGateway(lambda _token: self.program.kv, self.settings).__aenter__()
        self._own = Connection(self)
        assert await self._own.ask("PING") == "PONG"

    @property
    def is_alive(self):
        return self.program.loop is not None

    def connect(self):
        async def connect():
            return Connection(self)

        return self.program.run(connect())

    def start(self, *lines):
        """Sends `lines` on the test's own connection, and returns the task of the last reply."""
        return self.program.start(self._own.ask(*lines))

    def ask(self, *lines):
        return self.stage.result(self.start(*lines))

    def subscribe(self, pattern):
        connection = self.connect()
        assert self.program.run(connection.ask(f"PSUBSCRIBE {pattern}"))[0] == "psubscribe"
        return connection


@contextmanager
def a_stage_for_gateways(seed=1, partitions=16, **settings):
    """Yields a stage on which `seed` also determines the gateways' pauses and random names."""
    source = random.Random(seed)
    settings = {"commit_log_segment_bytes": 1 << 20, "scrub_bytes_per_s": 0} | settings
    with (
        patch.object(random, "random", source.random),
        patch.multiple(secrets, randbits=source.getrandbits, token_bytes=source.randbytes),
        patch("kvstore.proof.simulation.cluster._SESSIONS_MAX", [SESSIONS_MAX]),
        a_stage(seed=seed, partitions=partitions, **settings) as stage,
    ):
        yield stage
