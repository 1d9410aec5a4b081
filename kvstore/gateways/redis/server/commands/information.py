"""ROLE and COMMAND: what clients ask about the server."""

from typing import Final

from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag, CommandGroup, RedisCommand
from kvstore.gateways.redis.core.replies import (
    RedisError,
    Reply,
    SetReply,
)
from kvstore.gateways.redis.server.session import RedisSession

group: Final = CommandGroup[RedisSession]("server", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT)

REDIS_VERSION: Final = "7.0.15"
"""The Redis release that the gateway emulates. Clients use it to choose their commands."""

_REPORTED_FLAGS: Final = (
    CommandFlag.WRITE,
    CommandFlag.READONLY,
    CommandFlag.NOSCRIPT,
    CommandFlag.BLOCKING,
)


@group.command("ROLE", 1, keys=NO_KEYS, difference="Every gateway is a master without replicas.")
async def _role(_session: RedisSession, _arguments: list[bytes]) -> Reply:
    return [b"master", 0, []]


def _listed_name(command: RedisCommand) -> bytes:
    return command.name.lower().replace(" ", "|").encode()


def _describe(command: RedisCommand) -> list[Reply]:
    flags = [str(flag.name).lower() for flag in _REPORTED_FLAGS if flag in command.flags]
    keys, positions = command.keys, [0, 0, 0]
    if not isinstance(keys, slice):
        flags.append("movablekeys")
    elif keys != NO_KEYS:
        words = len(command.name.split())
        last = (keys.stop or 0) - 1 + (words if keys.stop and keys.stop > 0 else 0)
        positions = [(keys.start or 0) + words, last, keys.step or 1]
    return [_listed_name(command), command.arity, SetReply(flags), *positions, [], [], [], []]


def _descriptions(session: RedisSession) -> dict[bytes, list[Reply]]:
    """Returns the reply of COMMAND for each command. Subcommands are nested in their parent."""
    described: dict[bytes, list[Reply]] = {}
    subcommands: dict[bytes, list[Reply]] = {}
    for command in session.shared.table:
        name, _, subcommand = _listed_name(command).partition(b"|")
        if subcommand:
            subcommands.setdefault(name, []).append(_describe(command))
        else:
            described[name] = _describe(command)
    for name, nested in subcommands.items():
        described.setdefault(name, [name, -2, SetReply(), 0, 0, 0, [], [], [], []])[-1] = nested
    return described


@group.command("COMMAND INFO", -2, keys=NO_KEYS)
@group.command("COMMAND", -1, keys=NO_KEYS, difference="Has no ACL categories, tips or key specs.")
async def _command(session: RedisSession, names: list[bytes]) -> Reply:
    described = _descriptions(session)
    return [described.get(name.lower()) for name in names or described]


@group.command("COMMAND COUNT", 2, keys=NO_KEYS)
async def _command_count(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return len(_descriptions(session))


@group.command("COMMAND LIST", 2, keys=NO_KEYS, difference="Has no FILTERBY.")
async def _command_list(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return [_listed_name(command) for command in session.shared.table]


@group.command("COMMAND DOCS", -2, keys=NO_KEYS, difference="Has only the group of each command.")
async def _command_docs(session: RedisSession, names: list[bytes]) -> Reply:
    groups = {each.name.split()[0].lower().encode(): each.group for each in session.shared.table}
    requested = [name.lower() for name in names] or groups
    return {name: {b"group": groups[name].encode()} for name in requested if name in groups}


@group.command("COMMAND GETKEYS", -3, keys=NO_KEYS)
async def _command_getkeys(session: RedisSession, words: list[bytes]) -> Reply:
    try:
        keys = session.shared.table.parse(words).keys
    except RedisError:
        raise RedisError("ERR Invalid command specified") from None
    return list(keys) or RedisError("ERR The command has no key arguments")
