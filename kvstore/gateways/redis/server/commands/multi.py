"""MULTI, EXEC and WATCH."""

from typing import Final

from kvstore import Receipt
from kvstore.gateways.redis.core.command import ALL_KEYS, NO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.replies import NULL_ARRAY, OK, RedisError, Reply
from kvstore.gateways.redis.server.absent_keys import AbsentKeys
from kvstore.gateways.redis.server.execution import run_command
from kvstore.gateways.redis.server.failures import error_reply
from kvstore.gateways.redis.server.job import JobRequest, WatchedKeyChanged
from kvstore.gateways.redis.server.limits import QUEUED_MAX
from kvstore.gateways.redis.server.session import MultiQueue, RedisSession

group: Final = CommandGroup[RedisSession](
    "transactions", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT
)


@group.command("MULTI", 1, keys=NO_KEYS)
async def _multi(session: RedisSession, _arguments: list[bytes]) -> Reply:
    if session.queued is not None:
        raise RedisError("ERR MULTI calls can not be nested")
    session.queued = MultiQueue()
    return OK


@group.command("DISCARD", 1, keys=NO_KEYS)
async def _discard(session: RedisSession, _arguments: list[bytes]) -> Reply:
    if session.queued is None:
        raise RedisError("ERR DISCARD without MULTI")
    session.queued, session.watched = None, {}
    return OK


@group.command(
    "EXEC",
    1,
    keys=NO_KEYS,
    difference="Queued commands that concern the connection or the gateway, such as CLIENT and "
    "INFO, run after the commit. Commands that subscribe cannot be queued.",
)
async def _exec(session: RedisSession, _arguments: list[bytes]) -> Reply:
    queued, watched, absent_keys = session.queued, session.watched, session.absent_keys
    if queued is None:
        raise RedisError("ERR EXEC without MULTI")
    session.queued, session.watched, session.absent_keys = None, {}, None
    if queued.has_failed:
        raise RedisError("EXECABORT Transaction discarded because of previous errors.")
    calls = [call for call in queued.calls if CommandFlag.CONNECTION not in call.command.flags]
    work = JobRequest(
        calls,
        session.database,
        session.protocol,
        watched=watched,
        absent_keys=absent_keys,
        is_abandoned=session.has_given_up,
        is_awaited=session.is_waiting,
        is_multi=True,
        tracked=session.tracked,
    )
    result = await session.run_job(work)
    if isinstance(result, WatchedKeyChanged):
        return NULL_ARRAY
    if isinstance(result, Exception):
        return error_reply(result)
    session.database, replies = result.database, iter(result.replies)
    return [
        await run_command(session, call)
        if CommandFlag.CONNECTION in call.command.flags
        else next(replies)
        for call in queued.calls
    ]


@group.command(
    "WATCH",
    -2,
    keys=ALL_KEYS,
    difference="Can miss an absent key that another connection both creates and deletes within one "
    "transaction or pipeline, or while EXEC commits, or in a cluster with `--history-s 0`.",
)
async def _watch(session: RedisSession, names: list[bytes]) -> Reply:
    if session.queued is not None:
        raise RedisError("ERR WATCH inside MULTI is not allowed")
    if len(session.watched) + len(names) > QUEUED_MAX:
        raise RedisError(f"ERR a connection may watch {QUEUED_MAX} keys")
    store = session.user.store
    keys = [store.key(session.database, name) for name in names]
    receipts: list[Receipt] = []
    records = await store.client.get_many_records(keys, receipts=receipts)
    if session.absent_keys is None or not session.watched:
        session.absent_keys = AbsentKeys(store)
    absent = [key for key in keys if key not in records and key not in session.watched]
    await session.absent_keys.add(absent, receipts)
    for key in keys:
        session.watched.setdefault(key, records[key].mod_revision if key in records else 0)
    return OK


@group.command("UNWATCH", 1, keys=NO_KEYS)
async def _unwatch(session: RedisSession, _arguments: list[bytes]) -> Reply:
    session.watched = {}
    return OK
