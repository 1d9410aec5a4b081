"""TLS between a link and its socket: the link writes to it as to any transport.

Python's own layers for this (asyncio's, uvloop's) keep queues and states for what a link does not
need: it is told of a connection at once, and what it says before the handshake is over goes out
with the end of it.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kvstore.net.http2.link import Link
from kvstore.security.refusals import NO_TLS, sentence_of

_RECORD_BYTES_MAX: Final = 1 << 14
TLS_BEGINS: Final = (21, 22)
"""The first byte of all that an end may say first: an alert, or its part of a handshake."""


class EncryptedTransport(asyncio.Protocol, asyncio.Transport):
    """See the module. The link sees a transport, the socket's transport a protocol."""

    def __init__(
        self,
        link: Link,
        context: ssl.SSLContext,
        check: Callable[[ssl.SSLObject], str],
        *,
        is_server: bool = False,
        server_name: bytes | None = None,
        report: Callable[[str], None] = lambda _reason: None,
    ) -> None:
        """`check` is given the connection after the handshake, and may refuse it with a reason.
        `report` is told why the two ends do not agree. A caller sends `server_name` (SNI)."""
        super().__init__()
        self._report = report
        self._link = link
        self._check = check
        self._is_server = is_server
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, is_server, server_name)
        self._below: asyncio.Transport
        self._is_open = False
        self._is_closing = False
        self._early: list[bytes] = []
        """Said before the handshake was over."""
        self._has_heard_tls = False
        self.has_met_plain = False
        """Whether the peer, which was called, has shown that it does not speak TLS."""

    # --- the socket's side

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See asyncio.Protocol."""
        self._below = transport  # type: ignore[assignment]
        self._link.connection_made(self)
        if not self._is_server:
            self._shake_hands()

    def data_received(self, data: bytes) -> None:
        """See asyncio.Protocol."""
        if not self._has_heard_tls:
            if not self._is_server and data[0] not in TLS_BEGINS:
                self.has_met_plain = True
                self._link.lose(NO_TLS)
                return
            self._has_heard_tls = True
        incoming = self._incoming
        incoming.write(data)
        if not self._is_open and not self._shake_hands():
            return
        parts: list[bytes] = []
        try:
            while incoming.pending:
                parts.append(self._ssl.read(_RECORD_BYTES_MAX))
                if not parts[-1]:
                    break  # the peer has closed: what follows is ignored (RFC 8446, 6.1)
        except ssl.SSLWantReadError:
            pass  # the last record is not whole
        except ssl.SSLError as problem:
            self._fail(problem)
            return
        if self._outgoing.pending:
            self._below.write(self._outgoing.read())
        is_over = bool(parts) and not parts[-1]
        if text := parts[0] if len(parts) == 1 else b"".join(parts):
            self._link.data_received(text)
        if is_over:
            self._link.connection_lost(None)

    def connection_lost(self, exc: Exception | None) -> None:
        """See asyncio.Protocol."""
        self._is_closing = True
        self.has_met_plain = not self._has_heard_tls
        self._link.connection_lost(exc)

    def pause_writing(self) -> None:
        """See asyncio.Protocol."""
        self._link.pause_writing()

    def resume_writing(self) -> None:
        """See asyncio.Protocol."""
        self._link.resume_writing()

    def _shake_hands(self) -> bool:
        """Goes on with the handshake; whether the connection is open now."""
        try:
            self._ssl.do_handshake()
        except ssl.SSLWantReadError:
            self._below.write(self._outgoing.read())
            return False
        except ssl.SSLError as problem:
            self._fail(problem)
            return False
        if refusal := self._check(self._ssl):
            self._link.lose(refusal)
            return False
        self._is_open = True
        early, self._early = self._early, []
        self.write(b"".join(early))
        return True

    def _fail(self, problem: ssl.SSLError) -> None:
        if said := self._outgoing.read():  # an alert, which tells the peer why
            self._below.write(said)
        sentence = sentence_of(problem, is_server=self._is_server)
        self._report(sentence)
        self._link.lose(sentence)

    # --- the link's side

    def write(self, data: Any) -> None:
        """See asyncio.Transport."""
        if not self._is_open:
            self._early.append(bytes(data))
        elif data and not self._is_closing:
            self._ssl.write(data)
            self._below.write(self._outgoing.read())

    def close(self) -> None:
        """See asyncio.Transport. The peer is told that nothing was cut off."""
        if self._is_closing:
            return
        self._is_closing = True
        if self._is_open:
            with suppress(ssl.SSLError):  # the peer's farewell is not waited for
                self._ssl.unwrap()
            self._below.write(self._outgoing.read())
        self._below.close()

    def abort(self) -> None:
        """See asyncio.Transport."""
        self._is_closing = True
        self._below.abort()

    def is_closing(self) -> bool:
        """See asyncio.Transport."""
        return self._is_closing

    def pause_reading(self) -> None:
        """See asyncio.Transport."""
        self._below.pause_reading()

    def resume_reading(self) -> None:
        """See asyncio.Transport."""
        self._below.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """See asyncio.Transport."""
        self._below.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """See asyncio.Transport."""
        return self._below.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """See asyncio.Transport."""
        return self._below.get_extra_info(name, default)
