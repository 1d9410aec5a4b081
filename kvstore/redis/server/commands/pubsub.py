"""The commands of subscribers. PUBLISH is a write, and runs in a transaction."""

from __future__ import annotations

from functools import partial
from typing import Final

from kvstore.redis.core.command import NO_KEYS, CommandFlag, CommandGroup
from kvstore.redis.core.glob import compile_glob
from kvstore.redis.core.replies import PushMessage, RedisError, Reply, wrong_arity
from kvstore.redis.core.store import check_key_length
from kvstore.redis.server.limits import SUBSCRIPTIONS_MAX
from kvstore.redis.server.session import RedisSession

group: Final = CommandGroup[RedisSession]("pubsub", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT)

_LOCAL: Final = "Sees only the subscribers of this gateway that use the same token."


async def _subscribe(kind: bytes, session: RedisSession, names: list[bytes]) -> Reply:
    is_pattern, user = kind == b"psubscribe", session.user
    if session.subscriptions + len(names) > SUBSCRIPTIONS_MAX:
        raise RedisError(f"ERR a connection may have {SUBSCRIPTIONS_MAX} subscriptions")
    for name in names:
        check_key_length(user.store.layout.channel(name))
    confirmations = []
    async with user.subscriptions.subscribing() as revision:
        for name in names:
            user.subscriptions.add(session, name, revision, is_pattern=is_pattern)
            (session.patterns if is_pattern else session.channels)[name] = None
            confirmations.append(PushMessage([kind, name, session.subscriptions]))
    return _send_confirmations(session, confirmations)


async def _unsubscribe(kind: bytes, session: RedisSession, names: list[bytes]) -> Reply:
    is_pattern = kind == b"punsubscribe"
    subscribed = session.patterns if is_pattern else session.channels
    confirmations = []
    for name in names or list(subscribed):
        if name in subscribed:
            del subscribed[name]
            session.user.subscriptions.remove(session, name, is_pattern=is_pattern)
        confirmations.append(PushMessage([kind, name, session.subscriptions]))
    return _send_confirmations(
        session, confirmations or [PushMessage([kind, None, session.subscriptions])]
    )


def _send_confirmations(session: RedisSession, confirmations: list[PushMessage]) -> Reply:
    """Sends all confirmations but the last, which is the command's reply."""
    session.write(b"".join(map(session.encode, confirmations[:-1])))
    return confirmations[-1]


group.command("SUBSCRIBE", -2, keys=NO_KEYS)(partial(_subscribe, b"subscribe"))
group.command("PSUBSCRIBE", -2, keys=NO_KEYS)(partial(_subscribe, b"psubscribe"))
group.command("UNSUBSCRIBE", -1, keys=NO_KEYS)(partial(_unsubscribe, b"unsubscribe"))
group.command("PUNSUBSCRIBE", -1, keys=NO_KEYS)(partial(_unsubscribe, b"punsubscribe"))


@group.command("PUBSUB CHANNELS", -2, keys=NO_KEYS, difference=_LOCAL)
async def _channels(session: RedisSession, arguments: list[bytes]) -> Reply:
    if len(arguments) > 1:
        raise wrong_arity("pubsub channels")
    matches = compile_glob(arguments[0] if arguments else b"*")
    return [channel for channel in session.user.subscriptions.channels if matches(channel)]


@group.command("PUBSUB NUMSUB", -2, keys=NO_KEYS, difference=_LOCAL)
async def _numsub(session: RedisSession, names: list[bytes]) -> Reply:
    channels = session.user.subscriptions.channels
    return [each for name in names for each in (name, len(channels.get(name, ())))]


@group.command("PUBSUB NUMPAT", 2, keys=NO_KEYS, difference=_LOCAL)
async def _numpat(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return len(session.user.subscriptions.patterns)
