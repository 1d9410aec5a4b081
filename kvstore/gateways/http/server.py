"""Accepts connections, drops stalled ones, and finishes running requests at the end."""

import asyncio
import socket
import ssl
from contextlib import suppress
from email.utils import formatdate
from typing import Final, cast

from uvicorn import Config
from uvicorn.server import ServerState

from kvstore.gateways.http.app import Application
from kvstore.gateways.http.connection import Connection
from kvstore.gateways.http.limits import CONTENDED_TIMEOUT_S, IDLE_TIMEOUT_S, SENDER_TIMEOUT_S
from kvstore.gateways.http.responses import COMMON_HEADERS

_TICK_S: Final = 0.5
_STOP_POLL_S: Final = 0.02
STOP_TIMEOUT_S: Final = 15.0


class HttpServer:
    """Serves an application on uvicorn's connections. Signals and logs are left to the caller."""

    def __init__(self, app: Application, connections_max: int) -> None:
        self.app = app
        self.is_listening = False
        self.dropped_connections = 0
        self._connections_max = connections_max
        self._state = ServerState()
        self.connections = cast("set[Connection]", self._state.connections)
        self._config = Config(
            app,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            timeout_keep_alive=IDLE_TIMEOUT_S,
        )

    async def serve(self, bound: socket.socket, tls: ssl.SSLContext | None) -> None:
        """Serves until cancelled. Running requests then have STOP_TIMEOUT_S to finish."""
        self._tick(0)
        listener = await asyncio.get_running_loop().create_server(
            self._new_connection,
            sock=bound,
            backlog=socket.SOMAXCONN,
            ssl=tls,
            ssl_handshake_timeout=SENDER_TIMEOUT_S if tls else None,
        )
        self.is_listening = True
        try:
            while True:
                await asyncio.sleep(_TICK_S)
                self._tick(_TICK_S)  # not the clock: a delay of the gateway is no client's fault
        finally:
            self.is_listening = False
            self._accept_waiting(bound, tls)
            listener.close()
            await self._finish_requests()

    def _new_connection(self) -> Connection:
        return Connection(self._config, self._state, self._connections_max)

    def _accept_waiting(self, bound: socket.socket, tls: ssl.SSLContext | None) -> None:
        """Accepts the connections that closing `bound` would reset, with their requests."""

        async def adopt(accepted: socket.socket) -> None:
            with suppress(OSError):
                await asyncio.get_running_loop().connect_accepted_socket(
                    self._new_connection,
                    accepted,
                    ssl=tls,
                    ssl_handshake_timeout=CONTENDED_TIMEOUT_S if tls else None,
                )

        with suppress(OSError):  # no further connection is waiting
            for _ in range(socket.SOMAXCONN):
                task = asyncio.create_task(adopt(bound.accept()[0]))
                self._state.tasks.add(task)
                task.add_done_callback(self._state.tasks.discard)

    def _tick(self, passed_s: float) -> None:
        self._state.default_headers = [(b"date", formatdate(usegmt=True).encode()), *COMMON_HEADERS]
        is_full = len(self.connections) >= self._connections_max
        uploads = is_full or self.app.capacity.is_contended
        others = is_full or not self.is_listening
        for connection in list(self.connections):
            if connection.drop_if_stalled(passed_s, hurry_uploads=uploads, hurry_others=others):
                self.dropped_connections += 1

    async def _finish_requests(self) -> None:
        self.app.stopping.set()
        self._state.lame_duck = True  # retires the connections that are just being accepted
        for connection in self.connections:
            connection.retire()
        await asyncio.sleep(_STOP_POLL_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_TIMEOUT_S):
                while self.connections or self._state.tasks:
                    await asyncio.sleep(_STOP_POLL_S)
                    self._tick(_STOP_POLL_S)
        for connection in list(self.connections):
            connection.abort()
