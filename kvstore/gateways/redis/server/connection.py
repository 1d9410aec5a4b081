"""One client's socket: reads requests, runs them in order, and applies backpressure."""

import asyncio
import math
import time
from contextlib import suppress
from typing import Final, cast

import structlog

from kvstore import KVStoreError
from kvstore.gateways.redis.core.command import CommandCall, CommandFlag
from kvstore.gateways.redis.core.replies import NULL_ARRAY, PushMessage, RedisError, Reply
from kvstore.gateways.redis.server import limits
from kvstore.gateways.redis.server.commands.tracking import begin_request
from kvstore.gateways.redis.server.execution import (
    can_join_subscriptions,
    can_share_transaction,
    pipeline_weight,
    run_command,
    run_pipelined,
)
from kvstore.gateways.redis.server.failures import GivenUp
from kvstore.gateways.redis.server.parser import ProtocolError, RequestParser
from kvstore.gateways.redis.server.pops import POP_COMMANDS
from kvstore.gateways.redis.server.session import GatewayState, MultiQueue, RedisSession
from kvstore.gateways.redis.subscribers.subscribes_in_progress import concerns_subscribers

_HTTP_WORDS: Final = (b"POST", b"HOST:")
"""Words that reveal an HTTP request.

A web page can make a browser send commands to a local port in the body of such a request.
"""
_SCRIPT_CALLS: Final = frozenset({"EVAL", "EVAL_RO", "EVALSHA", "EVALSHA_RO"})
_SUBSCRIBES: Final = frozenset({"SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE"})
_NOTHING_POPPED: Final[tuple[list[Reply], ...]] = ([None], [NULL_ARRAY], [[]])
_NOT_RUNNING: Final[tuple[list[CommandCall], MultiQueue | None]] = ([], None)
_REQUESTS_PER_TURN: Final = 256
_SENDING_BYTES_MIN: Final = 64 << 10
"""A client that sends this much in a second has not stalled, although it reads no reply."""

_log: Final = structlog.get_logger("kvstore.redis")


class RedisConnection(asyncio.Protocol):
    """Serves a connection in a task, until the client or the gateway ends it."""

    def __init__(self, shared: GatewayState, connections: set[RedisConnection]) -> None:
        """Creates a connection, which keeps itself in `connections` while its task runs."""
        self.task: asyncio.Task[None]
        self.received_bytes = 0
        self._shared = shared
        self._connections = connections
        self._session: RedisSession
        self._parser = RequestParser()
        self._counted_bytes = 0
        """This connection's share of `GatewayState.input_bytes`."""
        self._silent_at = 0
        """A client that closes before this tick of the `SilenceClock` has awaited no reply."""
        self._running_since_s = math.inf
        """When the running commands began; infinite if there are none."""
        self._running = _NOT_RUNNING
        """The running commands, and the MULTI that was open when they began."""
        self._orphan_end: asyncio.Future[None] | None = None
        """If the client has left while it waited for the running commands, their end."""
        self._deferred_request: CommandCall | RedisError | None = None
        """A parsed request that could not share the transaction of the previous requests."""
        self._loop = asyncio.get_running_loop()
        self._input: asyncio.Future[None] = self._loop.create_future()
        """The future that the task awaits while it has no request. An Event would cost more."""
        self._may_write = asyncio.Event()
        self._may_write.set()
        self._is_reading = True
        self._is_unread = False
        """Whether the client has stopped reading replies, perhaps until it has sent everything."""
        self._ignores_input = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Starts serving, unless the gateway has too many connections."""
        shared = self._shared
        session = self._session = RedisSession(shared, cast("asyncio.Transport", transport))
        if len(shared.sessions) >= shared.connections_max:
            shared.statistics.rejected_connections += 1
            session.transport.write(b"-ERR max number of clients reached\r\n")
            transport.close()
            return
        shared.sessions[session.id] = session
        self._connections.add(self)
        self.task = asyncio.create_task(self._serve())

    def data_received(self, data: bytes) -> None:
        """Buffers requests. Pauses reading if this connection has buffered too much, and closes a
        connection if all together have."""
        session = self._session
        if session.is_closing or self._ignores_input:
            return
        self._shared.statistics.input_bytes += len(data)
        self._silent_at = self._shared.silence.start()
        self.received_bytes += len(data)
        self._parser.feed(data)
        self._wake()
        buffered = len(self._parser)
        if buffered > limits.ANONYMOUS_BYTES_MAX:
            self._count_input(buffered)
            if self._shared.input_bytes > limits.INPUT_BYTES_MAX:
                self._free_input()
            elif self._is_reading and not self._has_room():
                self._is_reading = False
                session.transport.pause_reading()

    def eof_received(self) -> bool:
        """Keeps the socket open for the replies to the requests that have arrived."""
        self._end_input()
        return self._session.transport.get_extra_info("sslcontext") is None

    def connection_lost(self, _problem: Exception | None) -> None:
        """Ends the input and unblocks writing, so that the connection's task can finish."""
        self._end_input()
        self._may_write.set()

    def pause_writing(self) -> None:
        """Stops running requests until the client has read its replies."""
        self._may_write.clear()

    def resume_writing(self) -> None:
        """Resumes running requests."""
        self._may_write.set()

    def has_stalled(self, timeout_s: float) -> bool:
        """Returns whether the running commands began over `timeout_s` ago, and are not blocked."""
        is_overdue = self._loop.time() - self._running_since_s > timeout_s
        return is_overdue and self._session.waiter is None

    def end_blocked_pop(self) -> None:
        """Makes the current command time out, if it is a blocked pop."""
        if self._session.is_popping and self._session.waiter is not None:
            self._session.waiter.end()

    def stop(self) -> None:
        """Closes the connection after the current reply. A blocked command times out."""
        self._session.is_closing = True
        self._wake()
        if self._session.waiter is not None:
            self._session.waiter.end()

    def abort(self) -> None:
        """Closes the connection at once."""
        self._session.transport.abort()
        self.task.cancel()

    def _wake(self) -> None:
        if not self._input.done():
            self._input.set_result(None)

    def _end_input(self) -> None:
        self._wake()
        has_waited = self._shared.silence.ticks >= self._silent_at
        if has_waited and not self._session.has_input_ended:
            self._session.abandoned_batch_s = self._running_since_s
            if calls := self._running_calls():
                self._orphan_end = self._loop.create_future()
                self._shared.orphans.add(calls, self._orphan_end)
        self._session.has_input_ended = True
        if self._session.waiter is not None:
            self._session.waiter.end()

    def _count_input(self, buffered: int) -> None:
        self._shared.input_bytes += buffered - self._counted_bytes
        self._counted_bytes = buffered

    def _has_room(self) -> bool:
        """Returns whether the connection may buffer more requests.

        Many libraries send a whole pipeline before they read a reply. Such a client gets a higher
        limit, or both ends would wait for each other, but at most half of the memory that is free.
        """
        buffered = len(self._parser)
        spare = min(
            limits.UNREAD_PIPELINE_BYTES_MAX, limits.INPUT_BYTES_MAX - self._shared.input_bytes
        )
        return self._session.login is not None and (
            buffered <= limits.PIPELINE_BYTES_MAX or (self._is_unread and buffered < spare)
        )

    def _free_input(self) -> None:
        """Refuses the longest pipeline that has taken spare memory, or drops this connection."""
        longest = max(self._connections, key=lambda each: each._is_unread * each._counted_bytes)
        if longest._is_unread and longest._counted_bytes > limits.PIPELINE_BYTES_MAX:
            longest._refuse_pipeline()
        else:
            self._session.drop(f"the gateway holds {limits.INPUT_BYTES_MAX >> 20} MiB of requests")

    def _resume_reading(self) -> None:
        if not self._is_reading and not self._session.transport.is_closing():
            self._is_reading = True
            self._silent_at = self._shared.silence.start()
            self._session.transport.resume_reading()

    async def _serve(self) -> None:
        session = self._session
        try:
            with suppress(KVStoreError, RedisError):  # the first command will report it
                session.set_user(await self._shared.users.log_in_anonymously())
            served = 0
            while not session.is_closing:
                request = self._next_request()
                if request is None:
                    if session.has_input_ended:
                        break
                    self._input = self._loop.create_future()
                    await self._input
                    served = 0
                    continue
                stream_ends = session.stream_ends
                calls, replies = await self._run(request)
                if session.stream_ends is stream_ends:
                    session.stream_ends = None
                session.is_pipelining = bool(self._parser)
                await self._send(calls, replies)
                if session.tracked is not None:
                    session.end_request()
                served += 1
                if not served % _REQUESTS_PER_TURN:
                    await asyncio.sleep(0)
        finally:
            session.is_closing = True
            self._end_calls()
            session.set_user(None)
            session.end_request()
            session.flush()
            if session.transport.get_write_buffer_size():  # closing waits for the client to read
                self._loop.call_later(limits.STALL_S_MAX, session.transport.abort)
            session.transport.close()
            self._count_input(0)
            del self._shared.sessions[session.id]
            self._connections.discard(self)

    def _next_request(self) -> CommandCall | RedisError | None:
        """Returns the next request, the error if it is invalid, or None if it has not arrived."""
        if self._deferred_request is not None:
            request, self._deferred_request = self._deferred_request, None
            return request
        parser, session = self._parser, self._session
        parser.request_bytes_max = (
            limits.REQUEST_BYTES_MAX if session.login else limits.ANONYMOUS_BYTES_MAX
        )
        try:
            words = parser.next()
            if self._counted_bytes:
                self._count_input(len(parser))
            if words is None:
                self._resume_reading()
                return None
            return self._parse(words)
        except RedisError as error:
            return error

    def _parse(self, words: list[bytes]) -> CommandCall:
        try:
            return self._shared.table.parse(words)
        except RedisError:
            if words[0].upper() in _HTTP_WORDS:
                raise ProtocolError("this is not an HTTP server") from None
            raise

    async def _run(
        self, request: CommandCall | RedisError
    ) -> tuple[list[CommandCall], list[Reply]]:
        """Runs `request` and the commands that share its transaction. Returns the commands that
        have run, and the replies."""
        session, statistics = self._session, self._shared.statistics
        if isinstance(request, RedisError):
            self._refuse(request)
            return [], [request]
        is_blocking = CommandFlag.BLOCKING in request.command.flags
        if is_blocking and session.has_input_ended and session.queued is None:
            session.is_closing = True  # the client is gone, so a popped element would be lost
            return [], []
        is_stopping = self._shared.pops.is_stopped
        if is_stopping and self._is_pop(request):
            await self._wait_until_closed()
            return [], []
        unparsed = len(self._parser)
        position = self.received_bytes - unparsed
        calls = self._batch_pipelined(request) if unparsed and not is_stopping else [request]
        for call in calls:
            statistics.calls[call.command.name] += 1
            if call.command.name in _SCRIPT_CALLS:
                session.hold_script(call)
            elif not session.is_popping and self._is_pop(call):
                session.is_popping = True
                self._shared.pops.begin()
        session.last_command = calls[-1].command.name
        session.active_s = time.monotonic()
        replies = await self._run_calls(calls, position)
        if session.is_popping:
            session.is_popping = False
            self._shared.pops.end(has_delivered=replies not in _NOTHING_POPPED)
        if (session.has_input_ended and session.has_given_up()) or type(replies[-1]) is GivenUp:
            session.is_closing = True
        self._end_calls()
        self._record_duration(calls, is_blocking)
        return calls, replies

    def _concerns_subscribers(self) -> bool:
        login = self._session.login
        notifies = login is not None and any(login.store.notified)
        return any(concerns_subscribers(x, writes_notify=notifies) for x in self._running_calls())

    def _refuse(self, error: RedisError) -> None:
        """Records an invalid request, which ends the connection or spoils its MULTI."""
        session = self._session
        if isinstance(error, ProtocolError):
            self._shared.statistics.dropped_connections += 1
            session.is_closing = True
        elif session.queued is not None:
            session.queued.has_failed = True
        elif session.tracker is not None:
            session.tracker.has_exception = False

    def _is_pop(self, call: CommandCall) -> bool:
        """Returns whether `call` is a pop that runs at once, or the EXEC of a queued pop."""
        name, queued = call.command.name, self._session.queued
        if queued is None:
            return name in POP_COMMANDS
        return name == "EXEC" and any(each.command.name in POP_COMMANDS for each in queued.calls)

    async def _wait_until_closed(self) -> None:
        """Runs no more requests. Closing at once would make a worker drop its other connections."""
        session = self._session
        while not (session.is_closing or session.has_input_ended):
            self._input = self._loop.create_future()
            await self._input
        session.is_closing = True

    async def _run_calls(self, calls: list[CommandCall], position: int) -> list[Reply]:
        """Runs `calls` after the commands of other connections that they must not overtake. The
        first of them ends at `position` in the input."""
        session, shared = self._session, self._shared
        self._running_since_s, self._running = self._loop.time(), (calls, session.queued)
        if shared.orphans.by_name:
            await shared.orphans.wait(self._running_calls())
            if session.has_given_up():
                return []
        if shared.subscribes.by_connection and self._concerns_subscribers():
            await shared.subscribes.wait()
        if session.tracker is not None or (session.login and session.login.tracking.table.prefixes):
            begin_request(session, calls)
        if calls[0].command.name in _SUBSCRIBES:
            with shared.subscribes.running(self, position):
                return await run_pipelined(session, calls)
        if len(calls) > 1:
            return await run_pipelined(session, calls)
        return [await run_command(session, calls[0])]

    def _running_calls(self) -> list[CommandCall]:
        """Returns the commands that are running, including those that an EXEC runs."""
        calls, queued = self._running
        if queued is None:
            return calls
        return queued.calls + calls if calls[0].command.name == "EXEC" else []

    def _end_calls(self) -> None:
        self._running_since_s = self._session.abandoned_batch_s = math.inf
        self._running = _NOT_RUNNING
        if self._orphan_end is not None:
            self._orphan_end.set_result(None)
            self._orphan_end = None

    def _record_duration(self, calls: list[CommandCall], is_blocking: bool) -> None:
        session, statistics = self._session, self._shared.statistics
        took_s = max(time.monotonic() - session.active_s - session.blocked_s, 0.0)
        session.blocked_s = 0.0
        if not is_blocking:
            statistics.observe(took_s, len(calls))
        share_us = statistics.count_duration(calls, took_s)
        if session.login is not None and 0 <= session.login.slow_log.threshold_us <= share_us:
            for call in calls:
                session.login.slow_log.add(call, share_us, session.address, session.name)

    def _batch_pipelined(self, first: CommandCall) -> list[CommandCall]:
        """Returns `first` and the pipelined commands after it that can share its transaction."""
        session, calls, size = self._session, [first], self._parser.request_bytes
        if not can_share_transaction(session, first):
            return self._batch_subscriptions(first)
        weight = pipeline_weight(session, first)
        while size < limits.SHARED_BYTES_MAX:
            request = self._next_request()
            if isinstance(request, CommandCall) and can_share_transaction(session, request):
                weight += pipeline_weight(session, request)
                if weight <= limits.PIPELINED_KEYS_MAX:
                    calls.append(request)
                    size += self._parser.request_bytes
                    continue
            self._deferred_request = request
            break
        return calls

    def _batch_subscriptions(self, first: CommandCall) -> list[CommandCall]:
        """Returns `first` and the pipelined commands after it that can run as one with it."""
        session, calls, size = self._session, [first], self._parser.request_bytes
        if not can_join_subscriptions(session, first):
            return calls
        while size < limits.SHARED_BYTES_MAX and len(calls) < limits.PIPELINED_KEYS_MAX:
            request = self._next_request()
            if not isinstance(request, CommandCall) or not (
                request.command is first.command and request.arguments
            ):
                self._deferred_request = request
                break
            calls.append(request)
            size += self._parser.request_bytes
        return calls

    async def _send(self, calls: list[CommandCall], replies: list[Reply]) -> None:
        session = self._session
        for position, reply in enumerate(replies):
            if not session.replies_to_skip or isinstance(reply, PushMessage):
                session.write(session.encode(reply))
            if session.replies_to_skip:
                session.replies_to_skip -= 1
            tracked = session.tracked
            if tracked and tracked.held and len(calls) > 1 and _is_write(calls[position]):
                session.end_write(tracked, calls[position])
            if not self._may_write.is_set():
                session.draining_bytes = session.transport.get_write_buffer_size()
                await self._drain()
                session.draining_bytes = 0

    async def _drain(self) -> None:
        """Waits until the client has read its replies. Drops a client that makes no progress."""
        session, stalled_s = self._session, 0
        while not self._may_write.is_set():
            unread, buffered = session.transport.get_write_buffer_size(), len(self._parser)
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await self._may_write.wait()
            self._is_unread = (
                not self._may_write.is_set() and session.transport.get_write_buffer_size() >= unread
            )
            is_sending = len(self._parser) - buffered >= _SENDING_BYTES_MIN
            stalled_s = stalled_s + 1 if self._is_unread and not is_sending else 0
            if stalled_s >= limits.STALL_S_MAX:
                session.drop(f"the client has read no reply for {limits.STALL_S_MAX:g} s")
                return
            if self._is_unread and self._has_room():
                self._resume_reading()
            elif stalled_s >= limits.DEADLOCK_S_MAX and session.login and not self._is_reading:
                self._refuse_pipeline()

    def _refuse_pipeline(self) -> None:
        """Lets the client finish sending, so that it reads its replies and then an error."""
        reason = (
            f"{len(self._parser) >> 20} MiB of requests were sent ahead of unread replies, which is"
            " the limit; this request and all later ones have not run. Send shorter pipelines"
        )
        _log.warning("a connection was closed", client=self._session.address, reason=reason)
        self._parser, self._deferred_request = RequestParser(), ProtocolError(reason)
        self._ignores_input = True
        self._count_input(0)
        self._resume_reading()


def _is_write(call: CommandCall) -> bool:
    return CommandFlag.WRITE in call.command.flags or call.command.name in _SCRIPT_CALLS
