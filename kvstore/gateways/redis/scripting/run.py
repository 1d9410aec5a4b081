"""One run of a script: serves the worker's requests in the script's transaction."""

from typing import Final

import structlog

from kvstore.gateways.redis.core.command import CommandCall, CommandFlag, CommandTable
from kvstore.gateways.redis.core.reads import LARGE_BYTES_MIN
from kvstore.gateways.redis.core.replies import (
    LimitExceeded,
    RedisError,
    Reply,
    UnsupportedCommand,
    WrongArity,
    decode_text,
)
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.scripting import limits
from kvstore.gateways.redis.scripting.conversions import from_script, to_script
from kvstore.gateways.redis.scripting.messages import WorkerMessageKind
from kvstore.gateways.redis.scripting.pool import ScriptWorker, script_stopped_error
from kvstore.gateways.redis.scripting.script import LuaScript

_log: Final = structlog.get_logger("kvstore.redis")
_NOT_ALLOWED: Final = "ERR This Redis command is not allowed from script"
_ALLOWED_BLOCKING: Final = frozenset({"BLMPOP", "BZMPOP", "XREAD", "XREADGROUP"})
"""Redis 7.0 lets scripts call these commands, which then return at once."""


async def check_syntax(worker: ScriptWorker, script: LuaScript) -> None:
    """Raises RedisError if `script` does not compile."""
    worker.send(script.body, None, None)
    kind, result = await worker.receive()
    if kind == WorkerMessageKind.INVALID:
        raise _compile_error(result)


def _compile_error(message: bytes) -> RedisError:
    return RedisError(f"ERR Error compiling script (new function): {decode_text(message)}")


class ScriptRun:
    """One execution of a Lua script, whose `redis.call` commands run in the caller's transaction.

    The script's SELECT and `redis.setresp` do not affect the caller.
    """

    def __init__(
        self, txn: RedisTransaction, table: CommandTable, script: LuaScript, *, may_write: bool
    ) -> None:
        self._txn = txn.in_database(txn.database)
        self._table = table
        self._script = script
        self._may_write = may_write
        self._savepoint = txn.buffer.savepoint()
        self._messages = len(txn.buffer.messages)
        self._published_bytes = 0
        self._unsaved_bytes = 0
        self._keys: list[bytes] = []
        self._read_databases: set[int] = set()

    async def execute(
        self, worker: ScriptWorker, keys: list[bytes], arguments: list[bytes]
    ) -> Reply:
        """Runs the script and returns its reply.

        A script error becomes the reply, and the script's writes are kept.

        Raises RedisError if the script does not compile, exceeds a limit or is stopped.
        """
        sha1 = decode_text(self._script.sha1)
        self._keys = keys
        worker.send(self._script.body, keys, arguments)
        while True:
            match await worker.receive():
                case WorkerMessageKind.CALL, words, protocol:
                    self._txn.protocol = protocol
                    worker.send(to_script(await self._call(words), protocol))
                case WorkerMessageKind.LOG, level, line:
                    write = _log.warning if level == 3 else _log.info if level == 2 else _log.debug
                    write("a script says", script=sha1, line=line.decode(errors="replace"))
                case WorkerMessageKind.FAILED, message, line:
                    await self._txn.save_deferred()
                    where = f"script: {sha1}, on @user_script:{line}."
                    return RedisError(f"{decode_text(message)} {where}")
                case WorkerMessageKind.INVALID, message:
                    raise _compile_error(message)
                case _, result:
                    await self._txn.save_deferred()
                    return from_script(result)

    async def _call(self, words: list[bytes]) -> Reply:
        try:
            call = self._table.parse(words)
        except RedisError as error:
            return _as_script_error(error)
        if refusal := self._refusal_reason(call, words[0]):
            return RedisError(refusal)
        if CommandFlag.CONNECTION in call.command.flags:
            try:
                return await call.command.function(self._txn.store.script_context, call.arguments)
            except RedisError as error:
                return error
        buffer = self._txn.buffer
        if CommandFlag.READONLY in call.command.flags:
            self._track_declared_keys()
        await self._txn.begin_command(defers_save=self._may_defer_save(call))
        reply = await call.run(self._txn)
        if isinstance(reply, LimitExceeded):
            raise reply
        await buffer.end_command(self._savepoint)
        self._published_bytes += sum(len(each) for _, each in buffer.messages[self._messages :])
        self._messages = len(buffer.messages)
        if buffer.written_bytes + self._published_bytes > limits.WRITTEN_BYTES_MAX:
            raise script_stopped_error(f"it has written {limits.WRITTEN_BYTES_MAX >> 20} MiB")
        return reply

    def _may_defer_save(self, call: CommandCall) -> bool:
        """Returns whether `call` may leave its collection open for the script's next commands.

        The limits on memory count only saved collections, so the open ones may grow only so much.
        """
        self._unsaved_bytes += sum(map(len, call.arguments))
        if CommandFlag.KEEPS_OPEN in call.command.flags and self._unsaved_bytes < LARGE_BYTES_MIN:
            return True
        self._unsaved_bytes = 0
        return False

    def _track_declared_keys(self) -> None:
        """Tracks all of the script's KEYS once it runs any read-only command, as Redis 7.0 does."""
        txn = self._txn
        if txn.buffer.tracked is not None and txn.database not in self._read_databases:
            self._read_databases.add(txn.database)
            txn.buffer.tracked.note_reads(txn.store.layout.key(txn.database, k) for k in self._keys)

    def _refusal_reason(self, call: CommandCall, typed_name: bytes) -> str | None:
        name, flags = call.command.name, call.command.flags
        if CommandFlag.NOSCRIPT in flags:
            return _NOT_ALLOWED
        if CommandFlag.BLOCKING in flags and name not in _ALLOWED_BLOCKING:
            return _NOT_ALLOWED
        if not self._may_write and (CommandFlag.WRITE in flags or name in ("PUBLISH", "SPUBLISH")):
            return "ERR Write commands are not allowed from read-only scripts."
        if name in ("XREAD", "XREADGROUP") and _has_block_option(call.arguments):
            name = decode_text(typed_name)
            return f"ERR {name} command is not allowed with BLOCK option from scripts"
        return None


def _has_block_option(arguments: list[bytes]) -> bool:
    """Returns whether XREAD or XREADGROUP has the option BLOCK."""
    words = map(bytes.upper, arguments)
    for word in words:
        if word in (b"BLOCK", b"STREAMS"):
            return word == b"BLOCK"
        if word == b"GROUP":  # the group and the consumer may have any name
            next(words, None)
            next(words, None)
    return False


def _as_script_error(error: RedisError) -> RedisError:
    """Rewords an unknown-command or arity error the way Redis reports it inside a script."""
    if isinstance(error, WrongArity):
        return RedisError("ERR Wrong number of args calling Redis command from script")
    if isinstance(error, UnsupportedCommand):
        return RedisError(f"{_NOT_ALLOWED}: kvstore does not support {error.topic}")
    return RedisError("ERR Unknown Redis command called from script")
