"""A Lua state for one script, and the Python functions behind its libraries."""

import math
import os
import random
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NoReturn

from lupa.lua51 import LuaMemoryError, LuaRuntime

from kvstore.gateways.redis.scripting import limits
from kvstore.gateways.redis.scripting.messages import OUT_OF_MEMORY_STATUS, WorkerMessageKind
from kvstore.gateways.redis.scripting.script import sha1_of
from kvstore.gateways.redis.scripting.worker import bit, cmsgpack, cstruct
from kvstore.gateways.redis.scripting.worker.cjson import CJson
from kvstore.gateways.redis.scripting.worker.cpu_time import extend_cpu_time
from kvstore.gateways.redis.scripting.worker.pipes import receive, send
from kvstore.gateways.redis.scripting.worker.results import ResultConverter
from kvstore.gateways.redis.scripting.worker.values import ScriptError, is_number, to_string

_COMPILE: Final = b"""
local source, name = ...
if source:byte() == 27 then return nil, "binary chunks are not allowed" end
local chunk, problem = loadstring(source, name)
return chunk and string.dump(chunk), problem
"""
_CALLS_PER_EXTENSION: Final = 64
_LOG_LEVELS: Final = range(4)


def _refuse_attribute(*_: object) -> NoReturn:
    raise AttributeError


def _new_runtime() -> Any:
    return LuaRuntime(
        encoding=None,
        register_eval=False,
        register_builtins=False,
        unpack_returned_tuples=True,
        attribute_filter=_refuse_attribute,
        max_memory=0,
    )


@lru_cache(maxsize=64)
def _compile(source: bytes, name: bytes) -> tuple[bytes | None, bytes | None]:
    """Compiles Lua `source`. Returns the bytecode and None, or None and the compiler's message."""
    code, problem = _new_runtime().execute(_COMPILE, source, name)
    return code, problem


_SANDBOX: Final = _compile(Path(__file__).with_name("sandbox.lua").read_bytes(), b"@sandbox")[0]


class Interpreter:
    """Runs a Lua script in a sandbox. Nothing that the script changes survives `reset`."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Prepares a new Lua state."""
        self._lua = _new_runtime()
        self._protocol = 2
        self._log_lines = 0
        self._calls = 0
        self._start, self._rawget, null = self._lua.execute(
            _SANDBOX, self._invoke, self._names, random.getrandbits(31)
        )
        self._libraries: dict[bytes, dict[bytes, Callable[..., Any]]] = {
            b"redis": {
                b"pcall": self._call,
                b"log": self._log,
                b"setresp": self._set_protocol,
                b"sha1hex": _sha1hex,
            },
            b"cjson": CJson(null).functions(),
            b"cmsgpack": cmsgpack.FUNCTIONS,
            b"bit": bit.FUNCTIONS,
            b"struct": cstruct.FUNCTIONS,
        }

    def run(
        self, source: bytes, keys: list[bytes] | None, arguments: list[bytes] | None
    ) -> tuple[Any, ...]:
        """Runs a script, and returns the final message for the gateway. If `keys` is None, only
        compiles it.

        Raises MemoryError beyond the memory limit.
        """
        code, problem = _compile(source, b"@user_script")
        if code is None:
            return WorkerMessageKind.INVALID, problem
        if keys is None:
            return WorkerMessageKind.RETURNED, None
        main = self._start(code, self._to_lua(keys), self._to_lua(arguments))
        self._lua.set_max_memory(limits.LUA_BYTES_MAX)
        has_returned, result, line = main()
        self._lua.set_max_memory(0)
        if has_returned:
            return WorkerMessageKind.RETURNED, ResultConverter(
                self._rawget, self._protocol
            ).convert(result)
        if result == b"not enough memory":
            raise LuaMemoryError
        return WorkerMessageKind.FAILED, result, line

    def _names(self, library: bytes) -> bytes:
        return b" ".join(self._libraries[library])

    def _invoke(self, library: bytes, name: bytes, table: Any, count: int) -> tuple[Any, Any]:
        """Calls a library's function with the `count` arguments in `table`.

        Returns a table of the results and their number, or nil and a message.
        """
        # Lift the memory limit: Lua's out-of-memory error would longjmp across Python's frames.
        self._lua.set_max_memory(0)
        try:
            result = self._libraries[library][name](*[table[n + 1] for n in range(count)])
            results = list(result) if isinstance(result, tuple) else [result]
            return self._to_lua(results), len(results)
        except ScriptError as error:
            return None, str(error).encode()
        except MemoryError:
            os._exit(OUT_OF_MEMORY_STATUS)
        except RecursionError:
            return None, b"excessive nesting in '%b'" % name
        except TypeError, ValueError, OverflowError:
            return None, b"bad arguments to '%b'" % name
        finally:
            self._lua.set_max_memory(limits.LUA_BYTES_MAX)

    def _to_lua(self, value: Any) -> Any:
        if isinstance(value, list):
            return self._lua.table_from([self._to_lua(each) for each in value])
        if isinstance(value, dict):
            if any(key is None or (isinstance(key, float) and math.isnan(key)) for key in value):
                raise ScriptError("table index is nil or NaN")
            return self._lua.table_from({k: self._to_lua(v) for k, v in value.items()})
        return float(value) if type(value) is int else value

    def _call(self, *arguments: Any) -> Any:
        if not arguments:
            return {b"err": b"ERR Please specify at least one argument for this redis lib call"}
        words = [b"%.17g" % each if is_number(each) else each for each in arguments]
        if not all(isinstance(word, bytes) for word in words):
            return {b"err": b"ERR Lua redis lib command arguments must be strings or integers"}
        self._calls += 1
        if not self._calls % _CALLS_PER_EXTENSION:
            extend_cpu_time(_CALLS_PER_EXTENSION * limits.CPU_S_PER_CALL)
        send(WorkerMessageKind.CALL, words, self._protocol)
        return receive()

    def _log(self, *arguments: Any) -> tuple[()]:
        if len(arguments) < 2:
            raise ScriptError("redis.log() requires two arguments or more.")
        level, *parts = arguments
        if not is_number(level):
            raise ScriptError("First argument must be a number (log level).")
        if level not in _LOG_LEVELS:
            raise ScriptError("Invalid debug level.")
        self._log_lines += 1
        if self._log_lines <= limits.LOG_LINES_MAX:
            words = [
                to_string(part) for part in parts if is_number(part) or isinstance(part, bytes)
            ]
            send(WorkerMessageKind.LOG, level, b" ".join(words)[: limits.LOG_LINE_BYTES_MAX])
        return ()

    def _set_protocol(self, *arguments: Any) -> tuple[()]:
        if len(arguments) != 1:
            raise ScriptError("redis.setresp() requires one argument.")
        if arguments[0] not in (2, 3):
            raise ScriptError("RESP version must be 2 or 3.")
        self._protocol = arguments[0]
        return ()


def _sha1hex(*arguments: Any) -> bytes:
    if len(arguments) != 1:
        raise ScriptError("wrong number of arguments")
    return sha1_of(to_string(arguments[0]))
