"""Logging in, choosing the protocol, and the CLIENT commands."""

import math
import re
import time
from collections.abc import Callable
from typing import Final

from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import (
    OK,
    RedisError,
    Reply,
    VerbatimString,
    decode_text,
    syntax_error,
)
from kvstore.gateways.redis.server.commands.information import REDIS_VERSION
from kvstore.gateways.redis.server.commands.pubsub import end_subscriptions
from kvstore.gateways.redis.server.session import RedisSession
from kvstore.gateways.redis.server.users import wrong_password

group: Final = CommandGroup[RedisSession](
    "connection", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT
)

_TOKEN_START: Final = b"kvstore_"
_NAME: Final = re.compile(rb"[!-~]{0,1024}")
_SAME_TOKEN: Final = "Sees only the connections of this gateway that use the same token."  # noqa: S105


async def _log_in(session: RedisSession, user_name: bytes | None, password: bytes) -> None:
    users = session.shared.users
    if password.startswith(_TOKEN_START) and password.isascii():
        session.set_user(await users.log_in(password.decode()))
        return
    anonymous = await users.log_in_anonymously()
    if anonymous is not None and user_name == b"default":
        session.set_user(anonymous)
        return
    if anonymous is not None:
        anonymous.release()
        if user_name is None:
            raise RedisError(
                "ERR AUTH <password> called without any password configured for the default "
                "user. Are you sure your configuration is correct?"
            )
    raise wrong_password()


@group.command(
    "AUTH", -2, keys=NO_KEYS, difference="The password is a token. The user name is ignored."
)
async def _auth(session: RedisSession, arguments: list[bytes]) -> Reply:
    if len(arguments) > 2:
        raise syntax_error()
    await _log_in(session, arguments[0] if len(arguments) == 2 else None, arguments[-1])
    return OK


@group.command("HELLO", -1, keys=NO_KEYS)
async def _hello(session: RedisSession, arguments: list[bytes]) -> Reply:
    protocol, name, options = session.protocol, session.name, arguments[1:]
    if arguments:
        protocol = parse_int(arguments[0], "ERR Protocol version is not an integer or out of range")
    if protocol not in (2, 3):
        raise RedisError("NOPROTO unsupported protocol version")
    credentials = None
    while options:
        if options[0].upper() == b"AUTH" and len(options) >= 3:
            credentials, options = options[1:3], options[3:]
        elif options[0].upper() == b"SETNAME" and len(options) >= 2:
            name, options = _validate_name(options[1]), options[2:]
        else:
            raise RedisError(f"ERR Syntax error in HELLO option '{decode_text(options[0])}'")
    if credentials is not None:
        await _log_in(session, *credentials)
    elif session.login is None:
        session.set_user(await session.shared.users.log_in_anonymously())
    if session.login is None:
        raise RedisError(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the "
            "HELLO AUTH <user> <pass> option can be used to authenticate the client and select "
            "the RESP protocol version at the same time"
        )
    session.protocol, session.name = protocol, name
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": session.id,
        b"mode": b"standalone",
        b"role": b"master",
        b"modules": [],
    }


@group.command("QUIT", -1, keys=NO_KEYS)
async def _quit(session: RedisSession, _arguments: list[bytes]) -> Reply:
    session.is_closing = True
    return OK


@group.command("RESET", 1, keys=NO_KEYS)
async def _reset(session: RedisSession, _arguments: list[bytes]) -> Reply:
    await end_subscriptions(session)
    session.set_user(None)
    session.queued, session.watched = None, {}
    session.database, session.protocol, session.name = 0, 2, b""
    session.replies_to_skip = 0
    session.set_user(await session.shared.users.log_in_anonymously())
    return "RESET"


def _validate_name(name: bytes) -> bytes:
    if not _NAME.fullmatch(name):
        raise RedisError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


@group.command("CLIENT SETNAME", 3, keys=NO_KEYS)
async def _setname(session: RedisSession, arguments: list[bytes]) -> Reply:
    session.name = _validate_name(arguments[0])
    return OK


@group.command("CLIENT GETNAME", 2, keys=NO_KEYS)
async def _getname(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return session.name or None


@group.command("CLIENT ID", 2, keys=NO_KEYS)
async def _id(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return session.id


@group.command("CLIENT REPLY", 3, keys=NO_KEYS)
async def _reply(session: RedisSession, arguments: list[bytes]) -> Reply:
    match arguments[0].upper():
        case b"ON":
            session.replies_to_skip = 0
        case b"OFF":
            session.replies_to_skip = math.inf
        case b"SKIP":
            session.replies_to_skip = max(session.replies_to_skip, 2)  # this one and the next
        case _:
            raise syntax_error()
    return OK


@group.command("CLIENT NO-EVICT", 3, keys=NO_KEYS, difference="Has no effect.")
async def _no_evict(_session: RedisSession, arguments: list[bytes]) -> Reply:
    if arguments[0].upper() not in (b"ON", b"OFF"):
        raise syntax_error()
    return OK


def _describe(session: RedisSession) -> bytes:
    now_s, queued = time.monotonic(), session.queued
    flags = {"P": session.subscriptions, "x": queued, "b": session.waiter, "t": session.tracker}
    fields = {
        "id": session.id,
        "addr": session.address,
        "laddr": session.local_address,
        "name": session.name.decode(),
        "age": int(now_s - session.opened_s),
        "idle": int(now_s - session.active_s),
        "flags": "".join(flag for flag, is_set in flags.items() if is_set) or "N",
        "db": session.database,
        "sub": len(session.channels),
        "psub": len(session.patterns),
        "ssub": len(session.shard_channels),
        "multi": -1 if queued is None else len(queued.calls),
        "cmd": session.last_command.lower().replace(" ", "|"),
        "resp": session.protocol,
    }
    return " ".join(f"{name}={value}" for name, value in fields.items()).encode() + b"\n"


def _visible_sessions(session: RedisSession) -> list[RedisSession]:
    """Returns the connections that are logged in with the same token as `session`, including it."""
    return [each for each in session.shared.sessions.values() if each.login is session.login]


def _parse_filter(name: bytes, value: bytes) -> Callable[[RedisSession], bool]:
    match name.upper():
        case b"ID":
            number = parse_int(value, "ERR client-id should be greater than 0")
            return lambda each: each.id == number
        case b"ADDR":
            return lambda each: each.address == decode_text(value)
        case b"LADDR":
            return lambda each: each.local_address == decode_text(value)
        case b"TYPE":
            if value.lower() not in (b"normal", b"pubsub", b"master", b"replica", b"slave"):
                raise RedisError(f"ERR Unknown client type '{decode_text(value)}'")
            return lambda each: value.lower() == (b"pubsub" if each.subscriptions else b"normal")
    raise syntax_error()


@group.command("CLIENT INFO", 2, keys=NO_KEYS, difference="Has fewer fields.")
async def _info(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return VerbatimString(_describe(session))


@group.command("CLIENT LIST", -2, keys=NO_KEYS, difference=f"Has fewer fields. {_SAME_TOKEN}")
async def _list(session: RedisSession, arguments: list[bytes]) -> Reply:
    if len(arguments) == 1:
        raise syntax_error()
    filters = [_parse_filter(arguments[0], value) for value in arguments[1:]]
    listed = (
        each for each in _visible_sessions(session) if not filters or any(f(each) for f in filters)
    )
    return VerbatimString(b"".join(map(_describe, listed)))


@group.command("CLIENT KILL", -3, keys=NO_KEYS, difference=f"Has no filter USER. {_SAME_TOKEN}")
async def _kill(session: RedisSession, arguments: list[bytes]) -> Reply:
    words = [b"ADDR", arguments[0], b"SKIPME", b"no"] if len(arguments) == 1 else arguments
    if len(words) % 2:
        raise syntax_error()
    options = dict(zip(map(bytes.upper, words[::2]), words[1::2], strict=True))
    skips_itself = options.pop(b"SKIPME", b"yes").lower() != b"no"
    filters = [_parse_filter(name, value) for name, value in options.items()]
    killed = [
        each
        for each in _visible_sessions(session)
        if all(matches(each) for matches in filters) and not (skips_itself and each is session)
    ]
    for each in killed:
        each.is_closing = True
        if each is not session:
            each.transport.abort()
    if len(arguments) > 1:
        return len(killed)
    return OK if killed else RedisError("ERR No such client")


@group.command("CLIENT UNBLOCK", -3, keys=NO_KEYS, difference=_SAME_TOKEN)
async def _unblock(session: RedisSession, arguments: list[bytes]) -> Reply:
    reason = b" ".join(arguments[1:]).upper() or b"TIMEOUT"
    if reason not in (b"TIMEOUT", b"ERROR"):
        raise RedisError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    other = session.shared.sessions.get(parse_int(arguments[0]))
    if other is None or other.login is not session.login or other.waiter is None:
        return 0
    error = RedisError("UNBLOCKED client unblocked via CLIENT UNBLOCK")
    other.waiter.end(error if reason == b"ERROR" else None)
    return 1
