"""The commands of subscribers. PUBLISH is a write, and runs in a transaction."""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from kvstore import KVStoreError
from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.glob import compile_glob, literal_prefix
from kvstore.gateways.redis.core.replies import PushMessage, RedisError, Reply, wrong_arity
from kvstore.gateways.redis.core.store import check_key_length
from kvstore.gateways.redis.notifications.channels import SHARD
from kvstore.gateways.redis.server.commands.context import UserContext
from kvstore.gateways.redis.server.limits import SUBSCRIPTIONS_MAX
from kvstore.gateways.redis.server.session import RedisSession
from kvstore.gateways.redis.subscribers.stored import topic_of

group: Final = CommandGroup[RedisSession]("pubsub", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT)
inspection_group: Final = CommandGroup[UserContext]("pubsub", CommandFlag.CONNECTION)


class _Kind(NamedTuple):
    """A kind of subscription: to a channel, a pattern or a shard channel."""

    letter: bytes
    """What precedes SUBSCRIBE and UNSUBSCRIBE in the names of its commands."""
    stored_prefix: bytes = b""

    @property
    def is_pattern(self) -> bool:
        return self.letter == b"p"

    def subscribed(self, session: RedisSession) -> dict[bytes, None]:
        """Returns the stored names to which `session` subscribes in this way."""
        if self.stored_prefix:
            return session.shard_channels
        return session.patterns if self.is_pattern else session.channels

    def confirmation(self, session: RedisSession, verb: bytes, name: bytes | None) -> PushMessage:
        """Returns the confirmation of a command. Shard channels are counted apart."""
        shards = len(session.shard_channels)
        count = shards if self.stored_prefix else session.subscriptions - shards
        return PushMessage([self.letter + verb, name, count])


_LEAVING_S: Final = 2.0
_KINDS: Final = _Kind(b""), _Kind(b"p"), _Kind(b"s", SHARD)


async def _subscribe(kind: _Kind, session: RedisSession, names: list[bytes]) -> Reply:
    user, stored_names = session.user, [kind.stored_prefix + name for name in names]
    if session.subscriptions + len(names) > SUBSCRIPTIONS_MAX:
        raise RedisError(f"ERR a connection may have {SUBSCRIPTIONS_MAX} subscriptions")
    if not kind.letter and any(name.startswith(SHARD) for name in names):
        raise RedisError("ERR the start of the channel's name is reserved for shard channels")
    for stored in stored_names:
        check_key_length(user.store.layout.channel(stored))
    confirmations = []
    async with user.subscriptions.subscribing(stored_names, is_pattern=kind.is_pattern) as revision:
        for name, stored in zip(names, stored_names, strict=True):
            user.subscriptions.add(session, stored, revision, is_pattern=kind.is_pattern)
            kind.subscribed(session)[stored] = None
            confirmations.append(kind.confirmation(session, b"subscribe", name))
    # A confirmed subscriber counts on every gateway, and its messages follow the confirmation.
    session.held_messages, session.held_bytes = confirmations, 0
    try:
        await _wait_until_counted(
            session, [topic_of(x, is_pattern=kind.is_pattern) for x in stored_names]
        )
    finally:
        session.held_messages = None
    return _send_confirmations(session, confirmations)


async def _wait_until_counted(session: RedisSession, topics: list[bytes]) -> None:
    """Waits through outages. If writes are refused, other gateways learn the counts later."""
    while True:
        try:
            await session.user.subscriptions.counts.wait_stored(topics)
            return
        except KVStoreError as problem:
            if not await session.waits_out(problem):
                return


async def _wait_until_uncounted(session: RedisSession, topics: list[bytes]) -> None:
    """Waits through an election, but not through an outage, in which a client must still be able to
    leave. Other gateways then learn the counts later."""
    if topics and not session.user.subscriptions.counts.is_stuck:
        with suppress(TimeoutError):
            async with asyncio.timeout(_LEAVING_S):
                await _wait_until_counted(session, topics)


async def _unsubscribe(kind: _Kind, session: RedisSession, names: list[bytes]) -> Reply:
    subscribed = kind.subscribed(session)
    confirmations, ended = [], []
    for name in names or [stored.removeprefix(kind.stored_prefix) for stored in subscribed]:
        if (stored := kind.stored_prefix + name) in subscribed:
            del subscribed[stored]
            session.user.subscriptions.remove(session, stored, is_pattern=kind.is_pattern)
            ended.append(topic_of(stored, is_pattern=kind.is_pattern))
        confirmations.append(kind.confirmation(session, b"unsubscribe", name))
    await _wait_until_uncounted(session, ended)
    return _send_confirmations(
        session, confirmations or [kind.confirmation(session, b"unsubscribe", None)]
    )


async def end_subscriptions(session: RedisSession) -> None:
    """Ends all subscriptions without confirmations, and waits until no gateway counts them."""
    topics = [
        topic_of(stored, is_pattern=kind.is_pattern)
        for kind in _KINDS
        for stored in kind.subscribed(session)
    ]
    session.unsubscribe_all()
    await _wait_until_uncounted(session, topics)


def _send_confirmations(session: RedisSession, confirmations: list[PushMessage]) -> Reply:
    """Sends all `confirmations` but the last, which is the command's reply."""
    session.write(b"".join(map(session.encode, confirmations[:-1])))
    return confirmations[-1]


for _kind in _KINDS:
    _letter = _kind.letter.upper().decode()
    group.command(f"{_letter}SUBSCRIBE", -2, keys=NO_KEYS)(partial(_subscribe, _kind))
    group.command(f"{_letter}UNSUBSCRIBE", -1, keys=NO_KEYS)(partial(_unsubscribe, _kind))


async def _channels(context: UserContext, arguments: list[bytes], *, is_shard: bool) -> Reply:
    if len(arguments) > 1:
        raise wrong_arity("pubsub shardchannels" if is_shard else "pubsub channels")
    pattern = arguments[0] if arguments else b"*"
    matches, start = compile_glob(pattern), SHARD * is_shard + literal_prefix(pattern)
    stored = await context.user.subscriptions.names_everywhere(start, is_pattern=False)
    names = (each.removeprefix(SHARD) for each in stored if each.startswith(SHARD) == is_shard)
    return list(filter(matches, names))


async def _numsub(stored_prefix: bytes, context: UserContext, names: list[bytes]) -> Reply:
    channels = [stored_prefix + name for name in names]
    counts = await context.user.subscriptions.count_everywhere(channels)
    return [each for pair in zip(names, counts, strict=True) for each in pair]


_inspection = partial(inspection_group.command, keys=NO_KEYS)
_inspection("PUBSUB CHANNELS", -2)(partial(_channels, is_shard=False))
_inspection("PUBSUB SHARDCHANNELS", -2)(partial(_channels, is_shard=True))
_inspection("PUBSUB NUMSUB", -2)(partial(_numsub, b""))
_inspection("PUBSUB SHARDNUMSUB", -2)(partial(_numsub, SHARD))


@_inspection("PUBSUB NUMPAT", 2)
async def _numpat(context: UserContext, _arguments: list[bytes]) -> Reply:
    return len(await context.user.subscriptions.names_everywhere(is_pattern=True))
