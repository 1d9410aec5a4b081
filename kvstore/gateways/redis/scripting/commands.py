"""EVAL, EVALSHA, their read-only forms, and SCRIPT."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Final

from kvstore import KVStoreError, Outcome
from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag, CommandGroup, CommandTable
from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.scripting.library import ScriptLibrary
from kvstore.gateways.redis.scripting.pool import ScriptWorkerPool
from kvstore.gateways.redis.scripting.run import ScriptRun, check_syntax
from kvstore.gateways.redis.scripting.script import LuaScript
from kvstore.gateways.redis.scripting.trials import run_with_trials

_EVAL: Final = "Has limits on time and memory, and blocks no other keys."
_FLUSH: Final = "Other gateways notice within a second."
_KILL: Final = "Stops your scripts on this gateway, even after they have written, and undoes them."


class ScriptCommands:
    """The scripting commands of one gateway. Call `pool.close_idle()` on shutdown."""

    def __init__(self, groups: Iterable[CommandGroup[Any]], unsupported: dict[str, str]) -> None:
        self.pool = ScriptWorkerPool()
        self.library = ScriptLibrary()
        self.table = CommandTable((*groups, self._group()), unsupported)
        """The command table: `groups`, which scripts may call, plus this module's commands."""

    def _group(self) -> CommandGroup[RedisTransaction]:
        group = CommandGroup[RedisTransaction]("scripting", CommandFlag.NOSCRIPT)
        for name, function in (("EVAL", self._eval), ("EVALSHA", self._evalsha)):
            group.command(name, -3, CommandFlag.NONE, _keys, _EVAL)(
                partial(function, may_write=True)
            )
            group.command(f"{name}_RO", -3, CommandFlag.READONLY, _keys)(
                partial(function, may_write=False)
            )
        group.command("SCRIPT LOAD", 3, keys=NO_KEYS)(self._load)
        group.command("SCRIPT EXISTS", -3, keys=NO_KEYS)(self._exists)
        group.command("SCRIPT FLUSH", -2, CommandFlag.ALONE, NO_KEYS, _FLUSH)(self._flush)
        group.command("SCRIPT KILL", 2, CommandFlag.ALONE, NO_KEYS, _KILL)(self._kill)
        return group

    async def _eval(
        self, txn: RedisTransaction, arguments: list[bytes], *, may_write: bool
    ) -> Reply:
        await txn.store.check_size(len(arguments[0]))
        keys, rest = _split_keys_and_argv(arguments)
        script = LuaScript.parse(arguments[0])
        reply = await self._run(txn, script, keys, rest, may_write=may_write)
        await self.library.add_evaluated(txn.store, script)
        return reply

    async def _evalsha(
        self, txn: RedisTransaction, arguments: list[bytes], *, may_write: bool
    ) -> Reply:
        keys, rest = _split_keys_and_argv(arguments)
        script = await self.library.find(txn.store, arguments[0])
        if script is None:
            raise RedisError("NOSCRIPT No matching script. Please use EVAL.")
        return await self._run(txn, script, keys, rest, may_write=may_write)

    async def _run(
        self,
        txn: RedisTransaction,
        script: LuaScript,
        keys: list[bytes],
        arguments: list[bytes],
        *,
        may_write: bool,
    ) -> Reply:
        if script.flags is not None:
            if b"no-writes" in script.flags:
                may_write = False
            elif not may_write:
                raise RedisError("ERR Can not execute a script with write flag using *_ro command.")

        async def run() -> Reply:
            async with self.pool.borrow_worker(txn.store) as worker:
                script_run = ScriptRun(txn, self.table, script, may_write=may_write)
                return await script_run.execute(worker, keys, arguments)

        return await run_with_trials(txn.buffer, run)

    async def _load(self, txn: RedisTransaction, arguments: list[bytes]) -> Reply:
        await txn.store.check_size(len(arguments[0]))
        script = LuaScript.parse(arguments[0])
        async with self.pool.borrow_worker(txn.store) as worker:
            await check_syntax(worker, script)
        await self.library.load(txn.store, script)
        return script.sha1

    async def _exists(self, txn: RedisTransaction, names: list[bytes]) -> Reply:
        return [int(await self.library.find(txn.store, sha1) is not None) for sha1 in names]

    async def _flush(self, txn: RedisTransaction, arguments: list[bytes]) -> Reply:
        if [each.upper() for each in arguments] not in ([], [b"SYNC"], [b"ASYNC"]):
            raise RedisError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
        try:
            await self.library.flush(txn.store)
        except KVStoreError as problem:
            if problem.outcome is Outcome.DEFINITE:
                raise
            return RedisError(f"UNKNOWN some scripts may have been removed: {problem}")
        return OK

    async def _kill(self, txn: RedisTransaction, _arguments: list[bytes]) -> Reply:
        if not self.pool.kill_slow(txn.store):
            raise RedisError("NOTBUSY No scripts in execution right now.")
        return OK


def _split_keys_and_argv(arguments: list[bytes]) -> tuple[list[bytes], list[bytes]]:
    """Splits the arguments of EVAL or EVALSHA into the script's KEYS and ARGV."""
    count, rest = parse_int(arguments[1]), arguments[2:]
    if count > len(rest):
        raise RedisError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise RedisError("ERR Number of keys can't be negative")
    return rest[:count], rest[count:]


def _keys(arguments: list[bytes]) -> Sequence[bytes]:
    try:
        return _split_keys_and_argv(arguments)[0]
    except RedisError:
        return []
