"""The state of one connection, and the state that all connections of a gateway share."""

import asyncio
import math
import re
import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

import structlog

from kvstore import ClusterReplaced, Unavailable
from kvstore.gateways.redis.core.command import CommandCall, CommandTable
from kvstore.gateways.redis.core.replies import PushMessage, RedisError, Reply, encode
from kvstore.gateways.redis.scripting.script import sha1_of
from kvstore.gateways.redis.server.absent_keys import AbsentKeys
from kvstore.gateways.redis.server.blocking import RETRY_S, BlockedCommand
from kvstore.gateways.redis.server.failures import is_unreachable, passes_by_itself
from kvstore.gateways.redis.server.job import JobRequest, JobResult
from kvstore.gateways.redis.server.limits import HELD_SCRIPTS_MAX, SUBSCRIBER_BYTES_MAX
from kvstore.gateways.redis.server.orphans import Orphans
from kvstore.gateways.redis.server.pops import PopTracker
from kvstore.gateways.redis.server.silence import SilenceClock
from kvstore.gateways.redis.server.statistics import GatewayStatistics
from kvstore.gateways.redis.server.stream_ends import StreamEnds
from kvstore.gateways.redis.server.users import GatewayUser, GatewayUsers, login_required
from kvstore.gateways.redis.subscribers.subscribes_in_progress import SubscribesInProgress
from kvstore.gateways.redis.tracking.table import TrackedRequest, Tracker

_log: Final = structlog.get_logger("kvstore.redis")
_ERROR_CODE: Final = re.compile("[A-Z_]+")
"""Other first words of errors are not counted: INFO shows them to all users, and a script's error
may begin with a key or a value."""
_ERROR_CODES_MAX: Final = 128
"""The most distinct error codes that are counted, since scripts can invent codes."""
_WRITE_BYTES: Final = 64 << 10
_SAME_OUTAGE_S: Final = 60.0
_STALLED_S: Final = 1.0
"""A command, or a batch of pipelined commands, has stalled if it takes this long."""


@dataclass(slots=True)
class MultiQueue:
    """The commands queued since MULTI."""

    calls: list[CommandCall] = field(default_factory=list)
    size: int = 0
    has_failed: bool = False
    """Whether a command was refused, so that EXEC will run none of the commands."""


@dataclass(slots=True)
class GatewayState:
    """The state that all connections of a gateway share."""

    table: CommandTable
    users: GatewayUsers
    statistics: GatewayStatistics
    connections_max: int
    sessions: dict[int, RedisSession] = field(default_factory=dict)
    silence: SilenceClock = field(default_factory=SilenceClock)
    pops: PopTracker = field(default_factory=PopTracker)
    subscribes: SubscribesInProgress = field(default_factory=SubscribesInProgress)
    orphans: Orphans = field(default_factory=Orphans)
    input_bytes: int = 0
    """The bytes that have arrived on all connections, and were not yet run."""
    _waited_s: float = -math.inf

    def note_wait(self, problem: object) -> None:
        """Logs why a command has to run again, unless others had to shortly before."""
        now_s = asyncio.get_running_loop().time()
        if now_s - self._waited_s > _SAME_OUTAGE_S:
            _log.warning("commands are waiting", reason=str(problem))
        self._waited_s = now_s

    @property
    def blocked_connections(self) -> int:
        """The number of connections that wait in a blocking command."""
        return sum(session.waiter is not None for session in self.sessions.values())


class RedisSession:
    """The state of one client connection."""

    absent_keys: AbsentKeys | None = None
    """The keys of `watched` that were absent. It has no meaning while `watched` is empty."""
    held_messages: list[PushMessage] | None = None
    """The confirmations of a running SUBSCRIBE, and the messages that must follow them."""
    held_bytes = 0

    def __init__(self, shared: GatewayState, transport: asyncio.Transport) -> None:
        shared.statistics.connections += 1
        self.id = int(shared.statistics.run_id[:11], 16) + shared.statistics.connections
        """Differs between gateways, so that REDIRECT cannot reach a stranger on another one."""
        self.shared = shared
        self.transport = transport
        self.address = _address_of(transport, "peername")
        self.local_address = _address_of(transport, "sockname")
        self.opened_s = self.active_s = time.monotonic()
        self.last_command = "NULL"
        self.login: GatewayUser | None = None
        self.name = b""
        self.database = 0
        self.protocol = 2
        self.queued: MultiQueue | None = None
        """The commands queued since MULTI; None outside of MULTI."""
        self.watched: dict[bytes, int] = {}
        """The stored keys of WATCH with their revisions, or 0 for an absent key."""
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        """By stored name, as in `Subscriptions.channels`."""
        self.tracker: Tracker | None = None
        self.tracked: TrackedRequest | None = None
        """The running request, if client tracking follows it."""
        self._scripts: dict[bytes, None] = {}
        """The SHA-1 of each script that the connection holds, least recently used first."""
        self.blocked_s = 0.0
        """How long the current command has been blocked."""
        self.waiter: BlockedCommand | None = None
        """The command that is blocked."""
        self.stream_ends: StreamEnds | None = None
        """Where the previous command has stopped reading, if that was a blocking XREAD."""
        self.is_popping = False
        """Whether the running commands include a pop."""
        self.is_pipelining = False
        """Whether the current command had arrived before the previous one ended."""
        self.replies_to_skip = 0.0
        """How many replies to suppress, as set by CLIENT REPLY."""
        self.draining_bytes = 0
        """The size of the replies that the connection waits for the client to read."""
        self.is_closing = False
        """The connection closes after the current reply."""
        self.has_input_ended = False
        """The client will send nothing more. The requests that have arrived still run."""
        self.abandoned_batch_s = math.inf
        """If the client left after waiting for the running commands, when those began."""
        self._was_served = False
        self._loop = asyncio.get_running_loop()
        self._output = bytearray()

    async def run_job(self, work: JobRequest) -> JobResult:
        """Runs the commands in `work` in a transaction, and waits through outages and conflicts."""
        while True:
            result = await self.try_job(work)
            must_split = work.is_pipeline and not is_unreachable(result)
            if must_split or not await self.waits_out(result):
                return result

    async def try_job(self, work: JobRequest) -> JobResult:
        """Runs the commands in `work` in a transaction, when the load allows."""
        result = await self.user.scheduler.window.run(work, is_established=self._was_served)
        self._was_served = self._was_served or not isinstance(result, Unavailable)
        return result

    async def waits_out(self, result: object) -> bool:
        """Returns True, after a pause, if the command that ended with `result` is to run again."""
        if not (passes_by_itself(result) and self.is_waiting()):
            return False
        self.shared.note_wait(result)
        await asyncio.sleep(RETRY_S)
        return self.is_waiting()

    def is_waiting(self) -> bool:
        """Returns whether the client is still there, and has a cluster to wait for."""
        try:
            self.shared.users.require_own_cluster()
        except ClusterReplaced:  # its calls only fail as in an outage
            return False
        return not self.has_input_ended

    @property
    def user(self) -> GatewayUser:
        """The user whose permissions apply to commands. Raises RedisError before login."""
        if self.login is None:
            raise login_required()
        return self.login

    @property
    def subscriptions(self) -> int:
        """The number of channels and patterns to which the connection subscribes."""
        return len(self.channels) + len(self.patterns) + len(self.shard_channels)

    def has_given_up(self) -> bool:
        """Returns whether the client left after waiting for commands that have stalled.

        Its other commands must not run: it may have written newer values on a new connection.
        """
        return self.has_input_ended and self._loop.time() - self.abandoned_batch_s >= _STALLED_S

    def set_user(self, user: GatewayUser | None) -> None:
        """Logs the connection in as `user`, or out if that is None, and releases the previous user.

        If the user changes, subscriptions end and cached keys are invalidated: they used the old
        permissions.
        """
        if self.login is not None:
            if user is not self.login:
                self.unsubscribe_all()
                tracker = self.tracker
                self.stop_tracking()
                if tracker is not None and user is not None:
                    self.tracker, tracker.has_missed = tracker, True
                    user.tracking.add(tracker)
            self.login.store.count_holders(self._scripts, -1)
            self.login.release()
        self.login = user
        if user is not None:
            user.store.count_holders(self._scripts, 1)

    def stop_tracking(self) -> None:
        """Turns CLIENT TRACKING off."""
        if self.tracker is not None:
            self.user.tracking.remove(self.tracker)
            self.tracker = None

    def end_write(self, request: TrackedRequest, call: CommandCall) -> None:
        """Tells client tracking that `call`, a write of the running pipeline, has replied."""
        if request.tracker.options.redirect:
            self.flush()  # the reply must leave before an invalidation on another connection
        request.table.end_write(request, call.keys)

    def end_request(self) -> None:
        """Tells client tracking that the running request has replied."""
        request, self.tracked = self.tracked, None
        if request is None:
            return
        is_elsewhere = request.tracker is not self.tracker or request.tracker.options.redirect
        if is_elsewhere and request.may_invalidate:
            self.flush()  # the reply must leave before an invalidation on another connection
        request.table.end(request)

    def hold_script(self, call: CommandCall) -> None:
        """Keeps the script of an EVAL or EVALSHA from expiring while the connection is open.

        ioredis sends a script once per connection, and not again after NOSCRIPT within MULTI.
        """
        name, scripts = call.arguments[0], self._scripts
        sha1 = name[:40].lower() if "SHA" in call.command.name else sha1_of(name)
        if sha1 in scripts:
            del scripts[sha1]
            scripts[sha1] = None
        elif self.login is not None:
            scripts[sha1] = None
            self.login.store.count_holders([sha1], 1)
            if len(scripts) > HELD_SCRIPTS_MAX:
                oldest = next(iter(scripts))
                del scripts[oldest]
                self.login.store.count_holders([oldest], -1)

    def unsubscribe_all(self) -> None:
        """Ends all subscriptions, without telling the client."""
        for names, is_pattern in (
            (self.channels, False),
            (self.shard_channels, False),
            (self.patterns, True),
        ):
            for name in names:
                self.user.subscriptions.remove(self, name, is_pattern=is_pattern)
            names.clear()

    def encode(self, reply: Reply) -> bytes:
        """Returns `reply` in the connection's protocol, and counts errors."""
        if isinstance(reply, RedisError):
            errors, code = self.shared.statistics.errors, str(reply).partition(" ")[0][:32]
            if _ERROR_CODE.fullmatch(code) and (code in errors or len(errors) < _ERROR_CODES_MAX):
                errors[code] += 1
        try:
            return encode(reply, self.protocol)
        except RedisError as too_large:
            return self.encode(too_large)

    def write(self, data: bytes) -> None:
        """Sends `data` in the next turn of the event loop, or at once if there is much to send.

        All output of one turn then takes one system call. The system calls of all connections also
        run back to back, so they do not evict the gateway's other code from the CPU caches.
        """
        if not self._output:
            self._loop.call_soon(self.flush)
        self._output += data
        if len(self._output) > _WRITE_BYTES:
            self.flush()

    def flush(self) -> None:
        """Passes what was written to the transport, unless the connection has closed."""
        output, self._output = self._output, bytearray()
        if output and not self.transport.is_closing():
            self.shared.statistics.output_bytes += len(output)
            self.transport.write(output)

    def push(self, message: PushMessage) -> None:
        """Sends a message or an invalidation, or closes the connection if too much is unread."""
        if self.transport.is_closing():
            return
        if self.transport.get_write_buffer_size() - self.draining_bytes > SUBSCRIBER_BYTES_MAX:
            self.drop(f"the subscriber has left {SUBSCRIBER_BYTES_MAX >> 20} MiB unread")
        elif self.held_messages is not None:
            self.held_messages.append(message)
            self.held_bytes += len(self.encode(message))
            if self.held_bytes > SUBSCRIBER_BYTES_MAX:
                self.drop(f"{SUBSCRIBER_BYTES_MAX >> 20} MiB of messages wait for its SUBSCRIBE")
        else:
            self.write(self.encode(message))

    def drop(self, reason: str) -> None:
        """Closes the connection at once, and logs why."""
        self.is_closing = True
        if not self.transport.is_closing():
            self.shared.statistics.dropped_connections += 1
            _log.warning("a connection was closed", client=self.address, reason=reason)
        self.transport.abort()


def _address_of(transport: asyncio.Transport, end: str) -> str:
    """Returns one end of the socket as "host:port". An IPv6 address has two more parts."""
    host, port = "", 0
    with suppress(AttributeError):  # from uvloop, if the peer has hung up
        if name := transport.get_extra_info(end):
            host, port = name[0].removeprefix("::ffff:"), name[1]  # IPv4, on a socket for both
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
