"""Declares Redis commands, groups them by topic, and finds the command that a request names."""

import enum
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

from kvstore.gateways.redis.core.replies import (
    RedisError,
    Reply,
    UnsupportedCommand,
    decode_text,
    wrong_arity,
)
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.tree.errors import UnreadableCollection

type CommandHandler[C] = Callable[[C, list[bytes]], Awaitable[Reply]]
"""A command's function. It takes a RedisTransaction or a connection, and the arguments after the
name, and must not modify that list."""
KeySpec = slice | Callable[[list[bytes]], Sequence[bytes]]
"""Finds the keys among the arguments. A function returns no keys if the arguments are invalid."""

NO_KEYS: Final = slice(0, 0)
FIRST_KEY: Final = slice(0, 1)
TWO_KEYS: Final = slice(0, 2)
ALL_KEYS: Final = slice(0, None)


class CommandFlag(enum.Flag):
    """The properties of a command."""

    NONE = 0
    READONLY = enum.auto()
    WRITE = enum.auto()
    BLOCKING = enum.auto()
    """The command may call `RedisTransaction.block`."""
    NOSCRIPT = enum.auto()
    """Scripts may not call the command."""
    NO_PREFETCH = enum.auto()
    """The command usually writes its keys without reading them."""
    ALONE = enum.auto()
    """The command may be slow, so it gets its own transaction, except in MULTI or a script."""
    CONNECTION = enum.auto()
    """The command's function takes the connection instead of a transaction."""
    KEEPS_OPEN = enum.auto()
    """The command uses only the collection under its first argument, never deletes that key, and
    fails only before its first change. So the collection may stay open for the next such command.
    """


@dataclass(frozen=True, slots=True)
class RedisCommand:
    """The definition of a Redis command, or of a subcommand such as "CLIENT SETNAME"."""

    name: str
    arity: int
    """The number of words, including the command's name. A negative arity is a minimum."""
    flags: CommandFlag
    keys: KeySpec
    function: CommandHandler[Any]
    group: str
    difference: str
    """How the command differs from Redis 7.0, in sentences for docs/reference/redis-commands.md."""


class CommandCall:
    """A command with the arguments that follow its name."""

    __slots__ = ("arguments", "command")

    def __init__(self, command: RedisCommand, arguments: list[bytes]) -> None:
        self.command = command
        self.arguments = arguments

    @property
    def keys(self) -> Sequence[bytes]:
        """The arguments that are keys, according to the command table."""
        keys = self.command.keys
        return self.arguments[keys] if isinstance(keys, slice) else keys(self.arguments)

    @property
    def uses_all_keys(self) -> bool:
        """Whether the command lists, counts or deletes the keys of a whole database."""
        flags = self.command.flags
        return CommandFlag.ALONE in flags and bool(
            flags & (CommandFlag.READONLY | CommandFlag.WRITE)
        )

    async def run(self, txn: RedisTransaction) -> Reply:
        """Runs the command. If it raises RedisError, undoes its writes and returns the error."""
        savepoint = txn.buffer.savepoint()
        try:
            if CommandFlag.NO_PREFETCH not in self.command.flags and len(keys := self.keys) > 1:
                await txn.prefetch(keys)
            return await self.command.function(txn, self.arguments)
        except (RedisError, UnreadableCollection) as error:
            txn.buffer.roll_back(savepoint)
            return error if isinstance(error, RedisError) else RedisError(f"ERR {error}")


class CommandGroup[C]:
    """The commands of one topic, such as "string"."""

    def __init__(self, name: str, flags: CommandFlag = CommandFlag.NONE) -> None:
        """Creates an empty group, whose commands all get `flags` in addition to their own."""
        self.name = name
        self.commands: list[RedisCommand] = []
        self._flags = flags

    def command(
        self,
        name: str,
        arity: int,
        flags: CommandFlag = CommandFlag.NONE,
        keys: KeySpec = FIRST_KEY,
        difference: str = "",
    ) -> Callable[[CommandHandler[C]], CommandHandler[C]]:
        """Returns a decorator that registers a function as the Redis command `name`.

        `arity` counts the words of a request, and is a minimum if negative. `keys` finds the keys
        among the arguments. `difference` says how the command differs from Redis, for the
        documentation.
        """

        def add(function: CommandHandler[C]) -> CommandHandler[C]:
            row = RedisCommand(
                name, arity, flags | self._flags, keys, function, self.name, difference
            )
            self.commands.append(row)
            return function

        return add


class CommandTable:
    """Looks up Redis commands by name, and checks the arity of requests."""

    def __init__(self, groups: Iterable[CommandGroup[Any]], unsupported: dict[str, str]) -> None:
        """Builds the table from the commands in `groups`.

        `unsupported` maps each Redis command that the gateway lacks to the name of the missing
        feature, for the error message.
        """
        self._commands = {row.name.encode(): row for group in groups for row in group.commands}
        self._parent_commands = {name.split()[0] for name in self._commands if b" " in name}
        self._unsupported = unsupported

    def __iter__(self) -> Iterator[RedisCommand]:
        return iter(self._commands.values())

    def parse(self, words: list[bytes]) -> CommandCall:
        """Parses `words` into a call. Raises RedisError for an unknown command or a wrong arity."""
        name, skipped = words[0].upper(), 1
        if name in self._parent_commands and len(words) > 1:
            name, skipped = b"%b %b" % (name, words[1].upper()), 2
        command = self._commands.get(name)
        if command is None or b" " in words[0]:
            raise self._unknown_command_error(name, words)
        if len(words) != command.arity and not 0 < -command.arity <= len(words):
            raise wrong_arity(command.name)
        return CommandCall(command, words[skipped:])

    def _unknown_command_error(self, name: bytes, words: list[bytes]) -> RedisError:
        first = words[0].upper()
        topic = self._unsupported.get(decode_text(name)) or self._unsupported.get(
            decode_text(first)
        )
        if topic is not None:
            return UnsupportedCommand(decode_text(name[:128]), topic)
        if first not in self._parent_commands:
            quoted_args = ""
            for word in words[1:]:
                if len(quoted_args) >= 128:
                    break
                quoted_args += f"'{decode_text(word[: 128 - len(quoted_args)])}' "
            return RedisError(
                f"ERR unknown command '{decode_text(words[0][:128])}', with args beginning with:"
                f" {quoted_args}"
            )
        if len(words) == 1:
            return wrong_arity(decode_text(first))
        return RedisError(
            f"ERR unknown subcommand '{decode_text(words[1][:128])}'. Try {decode_text(first)}"
            " HELP."
        )
