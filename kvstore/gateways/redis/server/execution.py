"""Runs the requests of a connection in order, and turns every outcome into a reply."""

import asyncio
import itertools
import time
from typing import Final

from kvstore import Unavailable
from kvstore.gateways.redis.core.command import CommandCall, CommandFlag
from kvstore.gateways.redis.core.replies import RedisError, Reply
from kvstore.gateways.redis.server.blocking import BlockedCommand, JobBlocked
from kvstore.gateways.redis.server.direct import is_direct, run_direct
from kvstore.gateways.redis.server.failures import (
    GivenUp,
    error_reply,
    is_outage,
    is_outcome_unknown,
    is_unreachable,
)
from kvstore.gateways.redis.server.job import JobReplies, JobRequest, JobResult, TooSlowToShare
from kvstore.gateways.redis.server.limits import (
    PIPELINED_KEYS_MAX,
    QUEUED_MAX,
    REQUEST_BYTES_MAX,
    SHARED_CALLS_MAX,
)
from kvstore.gateways.redis.server.session import MultiQueue, RedisSession
from kvstore.gateways.redis.server.stream_ends import StreamEnds
from kvstore.gateways.redis.server.users import login_required

_ALLOWED_BEFORE_LOGIN: Final = frozenset({"AUTH", "HELLO", "QUIT", "RESET"})
_NEVER_QUEUED: Final = frozenset({"EXEC", "DISCARD", "MULTI", "WATCH", "QUIT", "RESET"})
_SUBSCRIBING: Final = frozenset(
    f"{kind}{verb}SUBSCRIBE" for kind in ("", "P", "S") for verb in ("", "UN")
)
_ALLOWED_WHILE_SUBSCRIBED: Final = _SUBSCRIBING | {"PING", "QUIT", "RESET"}
_UNSHARED_FLAGS: Final = CommandFlag.CONNECTION | CommandFlag.BLOCKING | CommandFlag.ALONE
_SMALL_WRITES: Final = frozenset({"SET", "SETEX", "PSETEX", "INCR", "INCRBY", "DECR", "DECRBY"})
_ARRIVALS: Final = itertools.count(1)
_HALF_CLOSE_S: Final = 0.1
"""For this long, a blocking command still runs for a client that has ended its input."""


def can_share_transaction(session: RedisSession, call: CommandCall) -> bool:
    """Returns whether `call` may share a transaction with adjacent commands of a pipeline."""
    return (
        not call.command.flags & _UNSHARED_FLAGS
        and session.queued is None
        and session.login is not None
        and not session.subscriptions
        and not (session.tracker is not None and session.tracker.has_exception)
    )


def can_join_subscriptions(session: RedisSession, call: CommandCall) -> bool:
    """Returns whether `call` may run as one command with adjacent ones of the same name."""
    return (
        call.command.name in _SUBSCRIBING
        and bool(call.arguments)
        and session.queued is None
        and not session.replies_to_skip
    )


def pipeline_weight(session: RedisSession, call: CommandCall) -> int:
    """Returns how much of `PIPELINED_KEYS_MAX` a command takes.

    Most commands count as several keys, because they may read large values, change pages or publish
    events, all of which the transaction keeps in memory.
    """
    is_small = (
        call.command.name in _SMALL_WRITES and not session.user.store.notified[session.database]
    )
    return max(len(call.keys), 1 if is_small else PIPELINED_KEYS_MAX // SHARED_CALLS_MAX)


async def run_pipelined(session: RedisSession, calls: list[CommandCall]) -> list[Reply]:
    """Runs commands of a pipeline in one transaction, which saves round trips.

    The client did not ask for a transaction. So if the transaction conflicts or is refused, each
    half of the commands is retried separately.
    """
    if len(calls) == 1:
        return [await run_command(session, calls[0])]
    if calls[0].command.name in _SUBSCRIBING:
        return await _run_joined(session, calls)
    work = JobRequest(
        calls,
        session.database,
        session.protocol,
        tracked=session.tracked,
        is_pipeline=True,
        watching=session.watched,
        is_abandoned=session.has_given_up,
        is_awaited=session.is_waiting,
    )
    result = await session.run_job(work)
    if isinstance(result, JobReplies):
        rest = calls[len(result.replies) :]
        return result.replies + await _run_parts(session, [rest]) if rest else result.replies
    if is_unreachable(result) or is_outcome_unknown(result):
        return [error_reply(result)] * len(calls)
    if isinstance(result, TooSlowToShare):
        return await _run_parts(session, [[call] for call in calls])
    half = len(calls) // 2
    return await _run_parts(session, [calls[:half], calls[half:]])


async def _run_joined(session: RedisSession, calls: list[CommandCall]) -> list[Reply]:
    """Runs commands that subscribe, or unsubscribe, as one, so that they share their writes.

    Each name gets the same confirmation either way. Returns the last reply, and sends the rest.
    """
    names = [name for call in calls for name in call.arguments]
    reply = await run_command(session, CommandCall(calls[0].command, names))
    if isinstance(reply, RedisError) and not isinstance(reply, GivenUp):
        # Nothing has changed. Each reply must leave before the next command sends anything.
        reply = await run_command(session, calls[0])
        for call in calls[1:]:
            if isinstance(reply, GivenUp) or session.has_given_up():
                break
            session.write(session.encode(reply))
            reply = await run_command(session, call)
    return [reply]


async def _run_parts(session: RedisSession, parts: list[list[CommandCall]]) -> list[Reply]:
    """Runs the parts of a batch in turn. Once one is given up, the others must not overtake it."""
    replies: list[Reply] = []
    for calls in parts:
        has_failed = bool(replies) and isinstance(replies[-1], GivenUp)
        if has_failed or session.has_given_up():
            problem = Unavailable("an earlier command has stalled, so this one was not run")
            replies += [error_reply(problem)] * len(calls)
        else:
            replies += await run_pipelined(session, calls)
    return replies


async def run_command(session: RedisSession, call: CommandCall) -> Reply:
    """Runs a command and returns its reply, which may be an error. After MULTI, queues it."""
    while True:
        try:
            return await _try_command(session, call)
        except Exception as problem:
            if not await session.waits_out(problem):
                return error_reply(problem)


async def _try_command(session: RedisSession, call: CommandCall) -> Reply:
    name = call.command.name
    if session.login is None and name not in _ALLOWED_BEFORE_LOGIN:
        session.set_user(await session.shared.users.log_in_anonymously())
        if session.login is None:
            raise login_required()
    if session.queued is not None and name not in _NEVER_QUEUED:
        return _queue(session.queued, call)
    if session.protocol == 2 and session.subscriptions:
        if name not in _ALLOWED_WHILE_SUBSCRIBED:
            raise RedisError(
                f"ERR Can't execute '{name.lower().replace(' ', '|')}': only (P|S)SUBSCRIBE / "
                "(P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            )
        if name == "PING" and len(call.arguments) < 2:
            return [b"pong", b"".join(call.arguments)]
    if CommandFlag.CONNECTION in call.command.flags:
        return await call.command.function(session, call.arguments)
    user = session.user
    if is_direct(call, user.store.notified[session.database]):
        key = user.store.key(session.database, call.arguments[0])
        was_absent = key in session.watched and not session.watched[key]  # at WATCH
        if not was_absent and (name == "GET" or not user.scheduler.is_busy(key)):
            return await run_direct(user.store, key, call, session.tracked, session.is_waiting)
    return await _run_in_transaction(session, call)


def _queue(queued: MultiQueue, call: CommandCall) -> Reply:
    queued.size += sum(map(len, call.arguments))
    if call.command.name in _SUBSCRIBING:
        problem = "ERR Command not allowed inside a transaction"
    elif len(queued.calls) >= QUEUED_MAX or queued.size > REQUEST_BYTES_MAX:
        problem = f"ERR MULTI is limited to {QUEUED_MAX} commands and {REQUEST_BYTES_MAX} bytes"
    else:
        queued.calls.append(call)
        return "QUEUED"
    queued.has_failed = True
    raise RedisError(problem)


async def _run_in_transaction(session: RedisSession, call: CommandCall) -> Reply:
    user, ends = session.user, session.stream_ends
    work = JobRequest(
        [call],
        session.database,
        session.protocol,
        may_block=True,
        tracked=session.tracked,
        watching=session.watched,
        is_abandoned=session.has_given_up,
        is_awaited=session.is_waiting,
    )
    if ends is not None and ends.still_hold(is_pipelined=session.is_pipelining):
        work = work._replace(stream_ends=ends.ids)
    if CommandFlag.BLOCKING in call.command.flags:
        result = await _run_blocking(session, work)
    else:
        result = await session.run_job(work)
    if isinstance(result, Exception):
        return error_reply(result)
    session.database = result.database
    if result.stream_ends:
        session.stream_ends = StreamEnds(result.stream_ends, user.scheduler)
    return result.replies[0]


async def _run_blocking(session: RedisSession, work: JobRequest) -> JobResult:
    scheduler, clock = session.user.scheduler, asyncio.get_running_loop().time
    began_s = clock()
    late_s = began_s + _HALF_CLOSE_S
    work = work._replace(
        is_abandoned=lambda: session.has_input_ended and clock() > late_s, arrival=next(_ARRIVALS)
    )
    while True:
        result = await session.try_job(work)
        if isinstance(result, JobBlocked):
            return await _wait_blocked(session, result.waiter)
        if is_outage(result) and (waiter := await scheduler.block_unread(work)) is not None:
            if waiter.timeout_s is not None:
                waiter.timeout_s -= clock() - began_s
            return await _wait_blocked(session, waiter)
        if not await session.waits_out(result):
            return result


async def _wait_blocked(session: RedisSession, waiter: BlockedCommand) -> JobResult:
    session.waiter, began_s = waiter, time.monotonic()
    is_stopped = session.is_popping and session.shared.pops.is_stopped
    if is_stopped or session.is_closing or session.has_input_ended:
        waiter.end()
    try:
        return await session.user.scheduler.waiters.wait(waiter)
    finally:
        session.waiter = None
        session.blocked_s = time.monotonic() - began_s
