"""Runs the requests of a connection in order, and turns every outcome into a reply."""

from __future__ import annotations

from typing import Final

from kvstore import Unavailable
from kvstore.redis.core.command import Call, Flag
from kvstore.redis.core.replies import NULL_ARRAY, RedisError, Reply
from kvstore.redis.core.transaction import Blocked
from kvstore.redis.server.blocking import Waiter
from kvstore.redis.server.direct import is_direct, run_direct
from kvstore.redis.server.failures import error_reply, is_unknown
from kvstore.redis.server.job import Done, Result, TooSlowToShare, Work
from kvstore.redis.server.limits import QUEUED_MAX, REQUEST_BYTES_MAX
from kvstore.redis.server.session import Queued, Session
from kvstore.redis.server.users import login_required

_BEFORE_LOGIN: Final = frozenset({"AUTH", "HELLO", "QUIT", "RESET"})
_NEVER_QUEUED: Final = frozenset({"EXEC", "DISCARD", "MULTI", "WATCH", "QUIT", "RESET"})
_SUBSCRIBING: Final = frozenset({"SUBSCRIBE", "PSUBSCRIBE", "UNSUBSCRIBE", "PUNSUBSCRIBE"})
_WHILE_SUBSCRIBED: Final = _SUBSCRIBING | {"PING", "QUIT", "RESET"}
_ON_ITS_OWN: Final = Flag.CONNECTION | Flag.BLOCKING | Flag.ALONE


def can_share(session: Session, call: Call) -> bool:
    """Returns whether `call` may share a transaction with adjacent commands of a pipeline."""
    return (
        not call.command.flags & _ON_ITS_OWN
        and session.queued is None
        and session.login is not None
        and not session.subscriptions
    )


async def run_together(session: Session, calls: list[Call]) -> list[Reply]:
    """Runs commands of a pipeline in one transaction, which saves round trips.

    The client did not ask for a transaction. So if the transaction conflicts or is refused, each
    half of the commands is retried separately.
    """
    if len(calls) == 1:
        return [await run_one(session, calls[0])]
    work = Work(calls, session.database, session.protocol, is_pipeline=True)
    result = await session.user.scheduler.submit(work)
    if isinstance(result, Done):
        return result.replies
    if isinstance(result, Unavailable) or is_unknown(result):
        return [error_reply(result)] * len(calls)
    if isinstance(result, TooSlowToShare):
        return [await run_one(session, call) for call in calls]
    half = len(calls) // 2
    return await run_together(session, calls[:half]) + await run_together(session, calls[half:])


async def run_one(session: Session, call: Call) -> Reply:
    """Runs a command and returns its reply, which may be an error. After MULTI, queues it."""
    name = call.command.name
    try:
        if session.login is None and name not in _BEFORE_LOGIN:
            session.become(await session.shared.users.anonymous())
            if session.login is None:
                raise login_required()
        if session.queued is not None and name not in _NEVER_QUEUED:
            return _queue(session.queued, call)
        if session.protocol == 2 and (session.channels or session.patterns):
            if name not in _WHILE_SUBSCRIBED:
                raise RedisError(
                    f"ERR Can't execute '{name.lower().replace(' ', '|')}': only (P|S)SUBSCRIBE / "
                    "(P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
                )
            if name == "PING" and len(call.arguments) < 2:
                return [b"pong", b"".join(call.arguments)]
        if Flag.CONNECTION in call.command.flags:
            return await call.command.function(session, call.arguments)
        user = session.user
        if is_direct(call):
            key = user.store.key(session.database, call.arguments[0])
            if name == "GET" or not user.scheduler.is_busy(key):
                return await run_direct(user.store, key, call)
        return await _run_in_transaction(session, call)
    except Exception as problem:
        return error_reply(problem)


def _queue(queued: Queued, call: Call) -> Reply:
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


async def _run_in_transaction(session: Session, call: Call) -> Reply:
    work = Work([call], session.database, session.protocol, may_block=True)
    result = await session.user.scheduler.submit(work)
    if isinstance(result, Blocked):
        if session.is_ending or session.has_left:
            return NULL_ARRAY
        result = await _wait(session, work, result)
    if isinstance(result, Exception):
        return error_reply(result)
    session.database = result.database
    return result.replies[0]


async def _wait(session: Session, work: Work, blocked: Blocked) -> Result:
    session.waiter = Waiter(work, blocked, session.user.scheduler)
    try:
        return await session.user.waiters.wait(session.waiter)
    finally:
        session.waiter = None
